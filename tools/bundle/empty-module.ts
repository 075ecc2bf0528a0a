// Stands in for an optional dependency of a bundled package (see `alias` in tools/bundle.ts).

export {};
