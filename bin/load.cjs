"use strict";
// Starts one of the programs from its bundle, with the code that V8 compiled in earlier runs.
//
// V8 compiles a function when it is first called. The compiled code is saved beside the bundle,
// together with the names of the commands that have run; a new command adds its functions. The
// server saves all functions at its first start. If the folder is not writable, nothing is saved,
// and the program starts a little slower.
//
// Scripts call etcdctl hundreds of times, so every millisecond counts: this file loads a module only
// when it needs it.
const fs = require("node:fs");

// Signals that a Go program ignores. Without a handler Node opens its debugger on the first, in which
// any user of the machine could run code; the others would end the process. The shell part of
// bin/etcd covers the time before this line.
for (const name of ["USR1", "USR2", "ALRM", "VTALRM", "PROF", "XCPU", "IO", "PWR"]) {
  process.on(`SIG${name}`, () => {});
}

// nohup(1): see bin/etcd.
if (process.env.QUORATE_SIGHUP === "ignored") process.on("SIGHUP", () => {});
delete process.env.QUORATE_SIGHUP;

// Ignore this variable, which may be meant for other programs. Ours have the same flags as etcd's.
delete process.env.NODE_TLS_REJECT_UNAUTHORIZED;

// Use enough threads, so that writes of the WAL and the backend, syncs and name look-ups do not wait
// for each other. This must be set before the first asynchronous access to a file.
process.env.UV_THREADPOOL_SIZE ??= "8";

/** Size of the first line of the cache file: the program's digest and the names of the commands. */
const NAMES_BYTES = 2048;
/** Length of the digest that tools/bundle.mjs appends to the program. */
const DIGEST_LENGTH = 16;

/** Runs `program`. */
exports.load = (program) => {
  if (process.getBuiltinModule === undefined) return tooOld(program);
  holdSignals(program);
  const file = `${__dirname}/../dist/programs/${program}.cjs`;
  const source = readSource(file);
  if (source === undefined) return notBuilt(program);
  const cache = readCache(file, source.slice(-DIGEST_LENGTH));
  if (program === "etcd") startServer(source, cache);
  else startCommand(program, source, cache);
};

/** Handles signals that arrive while the program is loaded. */
function holdSignals(program) {
  for (const signal of ["SIGTERM", "SIGINT"]) {
    // etcdctl and etcdutl replace these handlers (src/cmd/etcdctl/interrupts.ts) before this thread
    // is idle for the first time; only then Node delivers a signal.
    if (program !== "etcd") process.on(signal, () => {});
    // The kernel delivers signals to process 1 of a container only if they have a handler. The
    // server replaces these when it is loaded (src/daemon/process/stop-signals.ts).
    else if (process.pid === 1) process.on(signal, () => process.exit(0));
  }
}

/**
 * Starts the server. Saving code takes a tenth of a second, during which a running server would not
 * answer. So the first start compiles and saves all functions before it does anything else.
 */
function startServer(source, cache) {
  const isNew = cache.data === undefined && isWritable(cache.path);
  const { setFlagsFromString } = require("node:v8");
  if (isNew) setFlagsFromString("--no-lazy");
  const script = compile(source, cache);
  // V8 only accepts saved code under the flags that it was saved with.
  if (isNew) setFlagsFromString("--lazy");
  if (isNew) writeCache(cache, [], script);
  if (script.cachedDataRejected) fs.rmSync(cache.path, { force: true });
  const { hideSecrets, main } = run(script, cache.program);
  setName("etcd", hideSecrets(process.argv.slice(2)));
  main();
}

/** Starts etcdctl or etcdutl. */
function startCommand(program, source, cache) {
  const script = compile(source, cache);
  const { commandOf, hideSecrets, main, restoreArguments } = run(script, cache.program);
  // etcdutl takes no keys.
  restoreArguments?.();
  const words = process.argv.slice(2);
  const command = commandOf(words);
  setName(program, hideSecrets(words));
  const names = script.cachedDataRejected === false ? cache.names : [];
  if (!names.includes(command)) {
    process.once("exit", (code) => {
      // A command that failed has not called all the functions that it needs.
      if (code === 0) writeCache(cache, [...names, command], script);
    });
  }
  main();
}

function compile(source, { program, data }) {
  const { Script } = require("node:vm");
  return new Script(wrapped(source), { filename: program, cachedData: data });
}

/** Returns what the program exports. */
function run(script, file) {
  const module = { exports: {} };
  const folder = `${__dirname}/../dist/programs`;
  const requireBeside = (id) => require(id.startsWith("./") ? `${folder}/${id}` : id);
  script.runInThisContext()(module.exports, requireBeside, module, file, folder);
  return module.exports;
}

const FUNCTION_HEAD = "(function (exports, require, module, __filename, __dirname) {";

/** Adds the function wrapper to the server; the commands already have it (tools/bundle.mjs). */
function wrapped(source) {
  return source.startsWith(FUNCTION_HEAD) ? source : `${FUNCTION_HEAD}${source}\n})`;
}

/**
 * Sets the process title to the program and its flags, for ps, pgrep and pidof. Every user of the
 * machine can read it, so `words` must not contain passwords.
 */
function setName(program, words) {
  process.title = [program, ...words].join(" ");
  try {
    // Linux also has a short name, which now is the beginning of the title.
    fs.writeFileSync("/proc/self/comm", program);
  } catch {
    // Other systems have only the title.
  }
}

function tooOld(program) {
  fail(`${program}: this needs Node.js 20.19 or newer, and runs on ${process.version}`);
}

function notBuilt(program) {
  const folder = require("node:path").dirname(__dirname);
  fail(`${program}: not built yet: run "npm run build" in ${folder}`);
}

function fail(text) {
  process.stderr.write(`${text}\n`);
  process.exit(1);
}

function readSource(file) {
  try {
    return fs.readFileSync(file, "latin1");
  } catch {
    return undefined;
  }
}

/** Returns the saved code of a program, without `data` if there is none for this version of it. */
function readCache(program, digest) {
  const cache = { path: `${program}.${process.version}-${process.arch}`, program, digest };
  try {
    const all = fs.readFileSync(cache.path);
    const [found, ...names] = all.latin1Slice(0, NAMES_BYTES).trimEnd().split(",");
    return found === digest ? { ...cache, names, data: all.subarray(NAMES_BYTES) } : cache;
  } catch {
    return cache;
  }
}

function isWritable(path) {
  try {
    fs.accessSync(require("node:path").dirname(path), fs.constants.W_OK);
    return true;
  } catch {
    return false;
  }
}

function writeCache({ path, digest }, names, script) {
  const line = [digest, ...names].join(",");
  if (line.length >= NAMES_BYTES) return;
  const partial = `${path}.${process.pid}`;
  try {
    const target = fs.openSync(partial, "wx");
    fs.writeSync(target, line.padEnd(NAMES_BYTES), null, "latin1");
    fs.writeSync(target, script.createCachedData());
    fs.closeSync(target);
    fs.renameSync(partial, path);
  } catch {
    // Another user owns the folder, or the disk is full.
  }
}
