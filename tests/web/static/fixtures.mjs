// Members and times for the tests of the page's modules.

export const MINUTE = 60_000;
export const HOUR = 60 * MINUTE;
export const NOW = new Date(2026, 10, 28, 17, 0, 0).getTime();

/** Return a member as /members sends it. *ago* is how many ms ago its last change was; null if there was none. */
export function member(name, tags = {}, status = "alive", ago = null, before = "alive") {
  const type = { failed: "member-failed", left: "member-leave" }[status] ?? "member-join";
  const last = ago === null ? null : { type, time: NOW - ago, before };
  return { name, status, address: "10.0.0.4", port: 7946, tags, last };
}

/** Return members `PREFIX-0`, `PREFIX-1` and so on that are alike in all else. */
export function many(size, prefix, ...others) {
  return Array.from({ length: size }, (_, index) => member(`${prefix}-${index}`, ...others));
}
