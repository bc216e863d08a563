/**
 * The jobs of a build have a hash that tells equal names apart: `util.o-k3m9x2p7qa` for a compile, and
 * `app_main.CppLink-k3m9x2p7qa` for an action of Bazel.
 */

const HASHED = /^(.+\.[A-Za-z]\w*|check-.*(?:cc|\+\+|clang)[\d.-]*)-[2-9a-hjkmnp-tv-z]{10}$/

/** Without the hash. The names of other jobs stay as they are. */
export const shortName = (name: string): string => HASHED.exec(name)?.[1] ?? name

/** A glob that matches every name with this short name. */
export const hashedNames = (short: string): string => `${short}-${'?'.repeat(10)}`
