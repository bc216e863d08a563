/** Recognizes compilers and linkers by their file names. Pure. */
import { basename } from 'node:path'

/** `compiler`: a compiler or linker. */
export type ProgramKind = 'compiler' | 'other'

/** Allows a target triple before the name, and a version after it, as in `x86_64-linux-gnu-gcc-12`. */
const named = (...names: readonly string[]): RegExp =>
  new RegExp(`^(?:[\\w.]+-){0,4}(?:${names.join('|')})(?:-\\d[\\d.]*)?$`)

const OF_GCC_OR_CLANG = 'cc1|cc1plus|cc1obj|cc1objplus|clang|clang\\+\\+'
const C_COMPILER = named(OF_GCC_OR_CLANG)
/** `xgcc` is the compiler that a build of gcc has just made. */
const GCC_DRIVER = named('x?gcc|x?g\\+\\+|cc|c\\+\\+')
const COMPILER = named(
  OF_GCC_OR_CLANG,
  'cc1gm2|f951|gnat1|go1|d21|crab1|cobol1|lto1|clang-cl|flang|flang-new',
  'rustc|clippy-driver|mrustc',
  'cicc|ptxas|cudafe\\+\\+|nvlink',
  'swift-frontend|ocamlopt|ocamlopt\\.opt|ocamlc\\.opt|ldc2|dmd|llc',
  'ld|ld\\.(?:bfd|gold|lld|mold|wild)|ld64\\.lld|lld|lld-link|mold|wild',
)
/** Only their directory tells Go's compiler and linker from other programs with these names. */
const GO_TOOL = /\/pkg\/tool\/\w+\/(?:compile|link)$/

/** nixpkgs and Guix rename a program that they wrap, to `.cargo-wrapped` or `.rustc-real`, and may wrap it again. */
export const programNameOf = (path: string): string =>
  basename(path).replace(/^\.+(.+?)(?:-wrapped_*|-real)+$/, '$1')

/** `path` may be only a name. */
export const programKindOf = (path: string): ProgramKind =>
  COMPILER.test(programNameOf(path)) || GO_TOOL.test(path) ? 'compiler' : 'other'

/** Whether it is the program in which gcc or clang compiles C, C++ or Objective-C. */
export const isCCompiler = (name: string): boolean => C_COMPILER.test(name)

export const isGccDriver = (name: string): boolean => GCC_DRIVER.test(name)

export const isEmulator = (name: string): boolean => /^(?:qemu-|.*-binfmt)/.test(name)
