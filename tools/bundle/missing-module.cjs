// Stands in for an optional package that a dependency tries to load. See tools/bundle.ts.

throw new Error("this optional package is not part of Quorate");
