// The key index stores its per-slot data in blocks, so that growing never copies all of it. All
// columns share one block size, because the loader adopts each section of an index checkpoint as
// one block. Changing the size therefore changes the checkpoint format.

export const BLOCK_BITS = 13;
export const BLOCK_SLOTS: number = 1 << BLOCK_BITS;
export const BLOCK_MASK: number = BLOCK_SLOTS - 1;
