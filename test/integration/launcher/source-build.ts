// Makes a test file use bin/ even in a run on release binaries, which have no launcher. Import it
// before anything else.

delete process.env["QUORATE_PROGRAMS"];
