/**
 * Handles the hash suffix that makes job names in a build unique: `util.o-k3m9x2p7qa` for a compile, and
 * `app_main.CppLink-k3m9x2p7qa` for a Bazel action.
 */

const HASHED =
  /^(.+\.[A-Za-z]\w*|check-.*(?:cc|\+\+|clang|rustc|clippy-driver)[\d.-]*)-[2-9a-hjkmnp-tv-z]{10}$/

export const shortName = (name: string): string => HASHED.exec(name)?.[1] ?? name

export const hashedNameGlob = (short: string): string => `${short}-${'?'.repeat(10)}`
