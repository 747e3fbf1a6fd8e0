// Members and times for the tests of the page's modules.

export const SECOND = 1000;
export const MINUTE = 60 * SECOND;
export const HOUR = 60 * MINUTE;
export const NOW = new Date(2026, 10, 28, 17, 0, 0).getTime();

const EVENT_TYPES = { alive: "member-join", failed: "member-failed", left: "member-leave" };

/**
 * Return a member as /members sends it.
 *
 * @param ago the ms since its last change, or null if there was none.
 * @param before its status before that change.
 */
export function makeMember(name, { tags = {}, status = "alive", ago = null, before = null } = {}) {
  let last = null;
  if (ago !== null) {
    last = { type: EVENT_TYPES[status], time: NOW - ago, before };
  }
  return { name, status, address: "10.0.0.4", port: 7946, tags, last };
}

/** Return members that differ only in their names: `PREFIX-0`, `PREFIX-1` and so on. */
export function makeMembers(count, prefix, options = {}) {
  return Array.from({ length: count }, (_, index) => makeMember(`${prefix}-${index}`, options));
}
