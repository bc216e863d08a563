/** Removes the version from a package's name, so that a new version learns from the old ones. Pure. */

/** A version with a dot, and the numbers or commit that follow it, as in `-2.39-52` or `-1.0-1.8e3bd6c`. */
const DOTTED = /(?<![0-9a-z])v?\d[0-9a-z]*(?:\.\d[0-9a-z]*)+(?:[-+_.~]\d[0-9a-z]*|\.[0-9a-f]{7,})*/g
/** An interpreter's version in a prefix, as in `python3.12-numpy`. */
const OF_INTERPRETER = /^([a-z]+)\d+(?:\.\d+)+(?=-)/
/** A last number or a date, as in `systemd-256`, `tzdata-2024a` or `-0-unstable-2024-05-01`. */
const UNDOTTED = /-(?:\d{4}-\d\d-\d\d|\d[0-9a-z]*)$/

/** Keeps what follows the version, since `llvm-19.1.7-src` and `hello-2.12.tar.gz` are not the packages themselves. */
export function packageNameOf(name: string): string {
  const plain = name.replace(OF_INTERPRETER, '$1')
  const withoutDotted = plain.replaceAll(DOTTED, '*')
  return (withoutDotted === plain ? plain.replace(UNDOTTED, '-*') : withoutDotted).replace(
    /(?<=-unstable)-\d{4}-\d\d-\d\d/,
    '-*',
  )
}
