// Hides Kubernetes Secrets until the operator asks for them, so that browsing keys during a screen
// share leaks nothing. The whole value is hidden, because annotations such as kubectl's
// last-applied-configuration repeat the data. This is not access control, because the page has
// already fetched the value.

import type { ComponentChildren } from "preact";
import { useMemo, useState } from "preact/hooks";
import { decodeBytes } from "../messages.ts";
import { isKubernetesSecret } from "../value-text.ts";
import { Placeholder } from "./components.tsx";

/** Renders `children` unless one of `values` (base64) is a Secret that has not been revealed. */
export function SecretMask(props: {
  readonly values: readonly (string | undefined)[];
  readonly children: ComponentChildren;
}) {
  const { values, children } = props;
  const [isRevealed, setRevealed] = useState(false);
  const isSecret = useMemo(
    () => values.some((value) => isKubernetesSecret(decodeBytes(value))),
    values,
  );
  if (!isSecret || isRevealed) return <>{children}</>;
  return (
    <Placeholder>
      This Kubernetes Secret is hidden.{" "}
      <button type="button" class="link" onClick={() => setRevealed(true)}>
        Reveal
      </button>
    </Placeholder>
  );
}
