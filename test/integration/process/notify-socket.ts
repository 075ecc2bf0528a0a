// A stand-in for systemd's notification socket. SO_PASSCRED makes the kernel add the sender's PID.

import { closeSync } from "node:fs";
import { createRequire } from "node:module";
import { unixAddress } from "../../../src/io/unix-datagram.ts";
import { within } from "../../support/until.ts";

// Linux's constants.
const AF_UNIX = 1;
const SOCK_DGRAM = 2;
const SOL_SOCKET = 1;
const SO_PASSCRED = 16;
const MSG_DONTWAIT = 0x40;
/** The pid of struct ucred follows the header of the control message. */
const PID_OFFSET = 16;
const POLL_MS = 10;

type Call = (...args: readonly unknown[]) => number;

interface Koffi {
  load(path: null): { func(declaration: string): Call };
  struct(name: string, members: Readonly<Record<string, string>>): unknown;
}

const { default: koffi } = createRequire(import.meta.url)("koffi") as { default: Koffi };
koffi.struct("iovec", { base: "void *", size: "size_t" });
koffi.struct("msghdr", {
  name: "void *",
  nameSize: "uint32_t",
  parts: "iovec *",
  partCount: "size_t",
  control: "void *",
  controlSize: "size_t",
  flags: "int",
});
const libc = koffi.load(null);
const socket = libc.func("int socket(int domain, int type, int protocol)");
const bind = libc.func("int bind(int fd, const void *address, uint size)");
const setsockopt = libc.func("int setsockopt(int fd, int l, int name, const void *v, uint size)");
const recvmsg = libc.func("long recvmsg(int fd, _Inout_ msghdr *message, int flags)");

interface Notification {
  readonly pid: number;
  readonly lines: readonly string[];
}

export class NotifySocket {
  readonly received: Notification[] = [];
  readonly #descriptor: number;
  readonly #timer: NodeJS.Timeout;
  #waiting: (() => void)[] = [];

  /** `name` has the form of NOTIFY_SOCKET: a path, or "@" and an abstract name. */
  constructor(name: string) {
    this.#descriptor = socket(AF_UNIX, SOCK_DGRAM, 0);
    const address = unixAddress(name);
    const enabled = new Uint8Array(Int32Array.of(1).buffer);
    const isBound =
      bind(this.#descriptor, address, address.length) === 0 &&
      setsockopt(this.#descriptor, SOL_SOCKET, SO_PASSCRED, enabled, enabled.length) === 0;
    if (!isBound) throw new Error(`cannot listen on ${name}`);
    this.#timer = setInterval(() => this.#drain(), POLL_MS);
  }

  /** Resolves when a datagram with a matching line arrives. */
  until(line: RegExp): Promise<Notification> {
    return within(this.#find(line), `a datagram with ${line}`);
  }

  async #find(line: RegExp): Promise<Notification> {
    for (;;) {
      const found = this.received.find(({ lines }) => lines.some((text) => line.test(text)));
      if (found !== undefined) return found;
      await new Promise<void>((resolve) => this.#waiting.push(resolve));
    }
  }

  close(): void {
    clearInterval(this.#timer);
    closeSync(this.#descriptor);
  }

  #drain(): void {
    for (;;) {
      const data = Buffer.alloc(4096);
      const control = Buffer.alloc(64);
      const parts = [{ base: data, size: data.length }];
      const message = { name: null, nameSize: 0, parts, partCount: 1, flags: 0 };
      const size = recvmsg(
        this.#descriptor,
        { ...message, control, controlSize: control.length },
        MSG_DONTWAIT,
      );
      if (size < 0) break;
      const pid = new DataView(control.buffer, control.byteOffset).getInt32(PID_OFFSET, true);
      this.received.push({ pid, lines: data.toString("utf8", 0, size).split("\n") });
    }
    const waiting = this.#waiting;
    this.#waiting = [];
    for (const wake of waiting) wake();
  }
}
