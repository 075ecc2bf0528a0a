/** The weight of the high 32 bits of a 64-bit integer, which bitwise operators cannot reach. */
export const TWO_TO_32 = 0x1_0000_0000;
