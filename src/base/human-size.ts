// Human-readable sizes in etcd's format.

const units = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];

/** Formats a size with SI units (powers of 1000): 2.1 GB, 10 MB, 512 B. */
export function humanSize(sizeBytes: number): string {
  let unit = 0;
  let value = sizeBytes;
  while (value >= 1000 && unit < units.length - 1) {
    value /= 1000;
    unit++;
  }
  if (sizeBytes < 10) return `${sizeBytes} B`;
  const rounded = Math.floor(value * 10 + 0.5) / 10;
  return `${rounded < 10 ? rounded.toFixed(1) : halfToEven(rounded)} ${units[unit]}`;
}

/** Rounds half to even like Go: 20.5 becomes 20, whereas Math.round returns 21. */
function halfToEven(value: number): number {
  const floor = Math.floor(value);
  return value - floor === 0.5 ? floor + (floor % 2) : Math.round(value);
}

/** Formats a fraction: 0.5 is "50 %". */
export function percent(share: number): string {
  return `${Math.round(share * 100)} %`;
}
