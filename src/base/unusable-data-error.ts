// The error for a member that cannot start because its data is corrupted or missing. The remedy
// depends on the cluster: restoring a backup on only one of several members would make it diverge.
// Startup code therefore replaces the generic advice once it knows the membership.

/** Used when the membership is unknown. */
const GENERAL_ADVICE =
  'if the other members have a quorum, replace this member ("etcdctl member remove", ' +
  '"etcdctl member add"); if it is the only member or quorum is lost, restore the same backup ' +
  'on every host ("etcdutl snapshot restore")';

export class UnusableDataError extends Error {
  override readonly name: string = "UnusableDataError";
  /** What is wrong, and where. */
  readonly problem: string;
  readonly #preferredRemedy: string;

  /**
   * `preferredRemedy`, such as restoring a missing file, is suggested before the generic advice.
   */
  constructor(problem: string, preferredRemedy?: string) {
    super();
    this.problem = problem;
    this.#preferredRemedy = preferredRemedy === undefined ? "" : `${preferredRemedy}; or, `;
    this.advise(GENERAL_ADVICE);
  }

  /** Replaces the advice at the end of the error message. */
  advise(advice: string): void {
    this.message = `${this.problem}; ${this.#preferredRemedy}${advice}`;
  }
}
