// Returns every IP packet that is routed to a TUN device to the kernel after a fixed delay. It
// replaces netem, which not every kernel has. Unlike a TCP proxy, it also delays handshakes and
// acknowledgments, so TCP behaves as it does on a long link.
//
//   delay-line.ts DEVICE DELAY_MS

import assert from "node:assert/strict";
import { writeSync } from "node:fs";
import { open } from "node:fs/promises";
import { createRequire } from "node:module";

// Linux's constants, and the layout of struct ifreq.
const TUNSETIFF = 0x400454ca;
const IFF_TUN = 0x1;
const IFF_NO_PI = 0x1000;
const IFREQ_BYTES = 40;
const IFREQ_FLAGS_OFFSET = 16;
const MAX_PACKET_BYTES = 65_535;

interface Koffi {
  load(path: null): { func(declaration: string): (...args: readonly unknown[]) => number };
}

const { default: koffi } = createRequire(import.meta.url)("koffi") as { default: Koffi };
const ioctl = koffi.load(null).func("int ioctl(int fd, unsigned long request, void *argument)");

const [device, delayMs] = process.argv.slice(2);
const tun = await open("/dev/net/tun", "r+");
const request = Buffer.alloc(IFREQ_BYTES);
request.write(device!);
request.writeUInt16LE(IFF_TUN | IFF_NO_PI, IFREQ_FLAGS_OFFSET);
assert.equal(ioctl(tun.fd, TUNSETIFF, request), 0, `failed to attach to ${device}`);
console.log("attached");

const buffer = Buffer.alloc(MAX_PACKET_BYTES);
for (;;) {
  const { bytesRead } = await tun.read(buffer);
  const packet = Buffer.from(buffer.subarray(0, bytesRead));
  setTimeout(() => writeSync(tun.fd, packet), Number(delayMs));
}
