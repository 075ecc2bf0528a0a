// What `parseYaml` returns. Unlike yaml.ts, this module does not load the parser.

export type ScalarValue = string | number | boolean | null;

/** `line` counts from 1. The value of a key has the key's line. */
export type YamlNode = { readonly line: number } & (
  | {
      readonly kind: "scalar";
      readonly value: ScalarValue;
      /** As it was written, such as "007" for the number 7. */
      readonly text: string;
    }
  | { readonly kind: "list"; readonly items: readonly YamlNode[] }
  | { readonly kind: "map"; readonly entries: ReadonlyMap<string, YamlNode> }
);

/** Returns the value without its positions and texts. */
export function yamlValue(node: YamlNode): unknown {
  if (node.kind === "scalar") return node.value;
  if (node.kind === "list") return node.items.map(yamlValue);
  return Object.fromEntries([...node.entries].map(([key, value]) => [key, yamlValue(value)]));
}
