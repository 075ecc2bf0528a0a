// A command's output file. It is written as `<file>.part`, and then fsynced and renamed, so a file
// that exists under its final name is complete. Pipes and devices are written to directly.

import {
  closeSync,
  existsSync,
  fsyncSync,
  open as openFile,
  renameSync,
  statSync,
  unlinkSync,
  write,
} from "node:fs";
import { hasInvalidBytes } from "../../base/byte-text.ts";
import { fileErrorText } from "../../base/file-error.ts";
import { quote } from "../../cli/go-text.ts";
import { removeQuietly } from "../../io/io.ts";
import { badArguments, Exit, ExitCode } from "./exit.ts";

/** The file name that means standard output. */
export const STDOUT = "-";

/**
 * Age at which an unmodified temporary file is assumed to be left over from a killed command. A
 * newer file may belong to a concurrent command, so we leave it alone and pick another name.
 */
const STALE_PART_FILE_MS = 3_600_000;

/** How long to wait before writing to a full pipe again. */
const FULL_PIPE_MS = 5;

export class OutputFile {
  readonly #path: string;
  /** Undefined if the output is written directly. */
  readonly tempPath: string | undefined;
  readonly #descriptor: number;

  /** For a named pipe, this waits until it has a reader. @throws Exit */
  static async open(path: string): Promise<OutputFile> {
    if (hasInvalidBytes(path)) throw badArguments(`the path ${quote(path)} is not valid UTF-8`);
    // If standard output is a file, the rename would replace the link in /dev.
    if (path === STDOUT || path === "/dev/stdout") return new OutputFile(path, undefined, 1);
    if (isPipeOrDevice(path)) return new OutputFile(path, undefined, await open(path, "w"));
    let tempPath = `${path}.part`;
    const stats = statSync(tempPath, { throwIfNoEntry: false });
    if (stats !== undefined && Date.now() - stats.mtimeMs > STALE_PART_FILE_MS)
      removeQuietly({ remove: unlinkSync }, tempPath);
    try {
      return new OutputFile(path, tempPath, await open(tempPath, "wx"));
    } catch (error) {
      if (!existsSync(tempPath)) throw error;
      // A process ID would not be unique among containers.
      tempPath = `${path}.${crypto.randomUUID()}.part`;
      return new OutputFile(path, tempPath, await open(tempPath, "wx"));
    }
  }

  private constructor(path: string, tempPath: string | undefined, descriptor: number) {
    this.#path = path;
    this.tempPath = tempPath;
    this.#descriptor = descriptor;
  }

  /** Writes on the thread pool, because blocking on a full pipe would stall the keepalive pings. */
  async write(bytes: Uint8Array): Promise<void> {
    for (let at = 0; at < bytes.length; ) {
      at += await new Promise<number>((resolve, reject) => {
        write(this.#descriptor, bytes, at, (error, count) => {
          if (error === null) resolve(count);
          // The pipe is full and in non-blocking mode. Wait, and then report 0 bytes written.
          else if (error.code === "EAGAIN") setTimeout(resolve, FULL_PIPE_MS, 0);
          else reject(new Error(fileErrorText("write", this.#path, error)));
        });
      });
    }
  }

  /** Gives the complete file its name. @throws Exit or Error */
  commit({ overwrite = true }: { readonly overwrite?: boolean } = {}): void {
    const [from, to] = [this.tempPath, this.#path];
    if (from !== undefined) fsyncSync(this.#descriptor);
    if (!overwrite && existsSync(to)) throw new Exit(ExitCode.Interrupted, `${to} already exists`);
    if (from === undefined) return;
    try {
      renameSync(from, to);
    } catch (error) {
      const reason = fileErrorText("rename", `${from} ${to}`, error);
      throw new Exit(ExitCode.Interrupted, `could not rename ${from} to ${to} (${reason})`);
    }
  }

  /** Discards the file unless it was committed. */
  close(): void {
    closeSync(this.#descriptor);
    if (this.tempPath !== undefined) removeQuietly({ remove: unlinkSync }, this.tempPath);
  }
}

function open(path: string, flags: "w" | "wx"): Promise<number> {
  return new Promise((resolve, reject) => {
    openFile(path, flags, 0o600, (error, descriptor) => {
      if (error === null) return resolve(descriptor);
      const reason = fileErrorText("open", path, error);
      reject(new Exit(ExitCode.Interrupted, `could not open ${path} (${reason})`));
    });
  });
}

/** Reports whether a path is a pipe or a device, which a new file must not replace. */
function isPipeOrDevice(path: string): boolean {
  const stats = statSync(path, { throwIfNoEntry: false });
  return stats !== undefined && !stats.isFile() && !stats.isDirectory();
}
