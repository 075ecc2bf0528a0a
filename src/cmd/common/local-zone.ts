// The time zone in which an operator's local times are meant.
//
// Node.js is no authority on it. Its ICU library reads most POSIX rules in TZ, and a misspelled
// name, as UTC. So we ask the C library, as `date` does, and use ICU only for a name that the C
// library cannot look up, as in a container without zone files.

import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { FixedOffsetZone, IANAZone, SystemZone, Zone, type ZoneOffsetFormat } from "luxon";
import { canLoadLibc, libcFunction } from "../../io/libc.ts";

/** The beginning of a rule such as "EST5EDT,M3.2.0,M11.1.0" or "<-03>3". */
const POSIX_RULE = /^([a-z]{3,}|<[^>]+>)[+-]?\d/i;

/** Larger than `struct tm` in any C library. */
const TM_BYTES = 128;

/** Returns undefined if TZ names no zone. */
export function localZone(): Zone | undefined {
  const { TZ = "", TZDIR = "/usr/share/zoneinfo" } = process.env;
  const name = TZ.replace(/^:/, "");
  const isKnownToLibc = name === "" || POSIX_RULE.test(name) || existsSync(resolve(TZDIR, name));
  if (isKnownToLibc && canLoadLibc()) return new LibcZone();
  const zone = IANAZone.create(name || SystemZone.instance.name);
  return zone.isValid ? zone : undefined;
}

class LibcZone extends Zone<true> {
  readonly #localtime = libcFunction("void *localtime_r(const void *, void *)");
  readonly #strftime = libcFunction("size_t strftime(void *, size_t, const char *, const void *)");

  constructor() {
    super();
    libcFunction("void tzset()")();
  }

  override get type(): string {
    return "libc";
  }

  override get name(): string {
    return "local";
  }

  override get isValid(): true {
    return true;
  }

  override get isUniversal(): boolean {
    return false;
  }

  override equals(other: Zone): boolean {
    return other === this;
  }

  /** Returns minutes east of Greenwich. */
  override offset(unixMs: number): number {
    return FixedOffsetZone.parseSpecifier(
      `UTC${this.#format(unixMs, "%z").replace(/(?=\d\d$)/, ":")}`,
    ).offset(unixMs);
  }

  /** Returns an abbreviation such as "CET". */
  override offsetName(unixMs: number): string {
    return this.#format(unixMs, "%Z");
  }

  override formatOffset(unixMs: number, format: ZoneOffsetFormat): string {
    return FixedOffsetZone.instance(this.offset(unixMs)).formatOffset(unixMs, format);
  }

  #format(unixMs: number, pattern: string): string {
    const [tm, text] = [Buffer.alloc(TM_BYTES), Buffer.alloc(TM_BYTES)];
    this.#localtime(BigInt64Array.of(BigInt(Math.floor(unixMs / 1000))), tm);
    return text.toString("latin1", 0, this.#strftime(text, text.length, pattern, tm));
  }
}
