/**
 * Handles the hash suffix that makes job names in a build unique: `util.o-k3m9x2p7qa` for a compile, and
 * `app_main.CppLink-k3m9x2p7qa` for a Bazel action.
 */

const HASHED = /^(.+\.[A-Za-z]\w*|check-.*(?:cc|\+\+|clang)[\d.-]*)-[2-9a-hjkmnp-tv-z]{10}$/

/** Strips the hash suffix from a job name, if it has one. */
export const shortName = (name: string): string => HASHED.exec(name)?.[1] ?? name

/** A glob that matches every name with this short name. */
export const hashedNames = (short: string): string => `${short}-${'?'.repeat(10)}`
