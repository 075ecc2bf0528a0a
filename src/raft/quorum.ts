// Majority quorum arithmetic. A joint configuration needs a majority in both of its halves (the old
// and the new set of voters), and an empty half is trivially satisfied.

export type VoteResult = "won" | "lost" | "pending";

export function quorumOf(voterCount: number): number {
  return Math.floor(voterCount / 2) + 1;
}

/**
 * Returns the highest value that a majority has reached: the largest v such that a quorum of
 * `values` is ≥ v, or Infinity when there are no values. Reorders `values`.
 */
export function majorityValue(values: number[]): number {
  const count = values.length;
  if (count === 0) return Number.POSITIVE_INFINITY;
  if (count === 1) return values[0]!;
  // Insertion sort: there are 3 to 7 values, nearly sorted by the previous call.
  for (let i = 1; i < count; i++) {
    const value = values[i]!;
    let to = i;
    for (; to > 0 && values[to - 1]! > value; to--) values[to] = values[to - 1]!;
    values[to] = value;
  }
  return values[count - quorumOf(count)]!;
}

/** Returns the result of a vote among `voterCount` voters, some of which may not have voted yet. */
export function majorityVote(voterCount: number, yes: number, no: number): VoteResult {
  if (voterCount === 0 || yes >= quorumOf(voterCount)) return "won";
  return yes + (voterCount - yes - no) >= quorumOf(voterCount) ? "pending" : "lost";
}

export function jointVote(incoming: VoteResult, outgoing: VoteResult): VoteResult {
  if (incoming === "lost" || outgoing === "lost") return "lost";
  return incoming === "won" && outgoing === "won" ? "won" : "pending";
}
