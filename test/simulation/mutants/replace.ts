/** Replaces `owner[name]` with `make(original)`. Returns a function that restores the original. */
export function replace<Owner extends object, Name extends keyof Owner>(
  owner: Owner,
  name: Name,
  make: (original: Owner[Name]) => Owner[Name],
): () => void {
  const original = owner[name];
  owner[name] = make(original);
  return () => {
    owner[name] = original;
  };
}

type Method = (...given: never[]) => unknown;

/** Replaces a getter. */
export function replaceGetter(
  owner: object,
  name: string,
  make: (original: () => unknown) => Method,
): () => void {
  const original = Object.getOwnPropertyDescriptor(owner, name)!;
  const get = make(original.get!) as () => unknown;
  Object.defineProperty(owner, name, { ...original, get });
  return () => void Object.defineProperty(owner, name, original);
}

export function combine(...restores: (() => void)[]): () => void {
  return () => {
    for (const restore of restores) restore();
  };
}
