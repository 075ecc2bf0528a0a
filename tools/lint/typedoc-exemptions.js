// TypeDoc plugin that exempts some declarations from the requirement to have a docstring: etcd's
// generated messages, members of inline types, and well-known symbol methods. TypeDoc itself can
// only exempt by kind, by package or by exact name.

const EXEMPT = /\.messages\.|\.__type|\[(?:asyncDispose|dispose|iterator)\]/;

export function load({ logger }) {
  const warn = logger.validationWarning.bind(logger);
  logger.validationWarning = (text, ...rest) => {
    if (!EXEMPT.test(text)) warn(text, ...rest);
  };
}
