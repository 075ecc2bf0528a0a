/** The prefix of the control keys, which hold cluster-wide settings such as throttles. */
export const CONTROL_PREFIX = "quorate.io/";
