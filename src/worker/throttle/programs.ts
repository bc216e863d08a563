/** Recognizes compilers, and the programs that start them, by their file names. Pure. */

/**
 * `compiler`: a compiler or linker. A `build-tool` sets no timeout on its children, and a `launcher` (a shell or a
 * driver) rarely does. `sleep` is how a shell script sets one.
 */
export type ProgramKind = 'compiler' | 'build-tool' | 'launcher' | 'sleep' | 'other'

/** Allows a target triple before the name, and a version after it, as in `x86_64-linux-gnu-gcc-12`. */
const named = (...names: readonly string[]): RegExp =>
  new RegExp(`^(?:[\\w.]+-){0,4}(?:${names.join('|')})(?:-\\d[\\d.]*)?$`)

const COMPILER = named(
  'cc1|cc1plus|cc1obj|cc1objplus|cc1gm2|f951|gnat1|go1|d21|crab1|cobol1|lto1',
  'clang|clang\\+\\+|clang-cl|flang|flang-new',
  'rustc|clippy-driver',
  'ld|ld\\.(?:bfd|gold|lld|mold|wild)|ld64\\.lld|lld|lld-link|mold|wild',
)
const BUILD_TOOL = /^(?:g?make|bmake|ninja|samu|cargo)$/
const SHELL = /^(?:sh|bash|dash|ash|ksh|zsh|xargs|bwrap|unshare|mesh-sandbox.*)$/
const DRIVER = named('gcc|g\\+\\+|cc|c\\+\\+|gfortran|collect2|lto-wrapper|ccache')

export function programKindOf(name: string): ProgramKind {
  if (SHELL.test(name)) return 'launcher'
  if (COMPILER.test(name)) return 'compiler'
  if (BUILD_TOOL.test(name)) return 'build-tool'
  if (DRIVER.test(name)) return 'launcher'
  return name === 'sleep' ? 'sleep' : 'other'
}

export const isEmulator = (name: string): boolean => /^(?:qemu-|.*-binfmt)/.test(name)
