/** Parses the command line with which cargo starts rustc or clippy. Pure. */
import { basename } from 'node:path'
import { because, type UncachedReason } from '../../local/local-reason.ts'

const RUSTC = /^rustc(?:-[\d.]+)?$/
const FLAGS = new Set(['--test', '-O', '-g', '-v', '--verbose'])
const WITH_VALUE = new Set([
  ...['--crate-name', '--crate-type', '--edition', '--emit', '--out-dir', '--target', '--sysroot'],
  ...[
    '--cfg',
    '--check-cfg',
    '--extern',
    '-L',
    '-l',
    '-C',
    '-Z',
    '--remap-path-prefix',
    '--remap-path-scope',
  ],
  ...['--error-format', '--json', '--color', '--diagnostic-width', '--cap-lints', '--force-warn'],
  ...['-A', '-W', '-D', '-F', '--allow', '--warn', '--deny', '--forbid'],
])
/** Options that write files which rustc does not announce, or that read or print what a trace does not show. */
const UNSUPPORTED =
  /^-C (?:save-temps|remark|split-debuginfo=(?!off)|link-args?=.*-(?:Map|dependency-file|out-implib|reproduce|plugin(?!-opt)))|^-Z (?!embed-metadata(?:=\w+)?$)|^--emit (?!dep-info(?:,metadata|,link)+$)/
/** The linkers of these systems write further files. */
const FOREIGN_LINKER = /windows|apple|emscripten|uefi/

/** An argument. The name of the source is empty. */
export type RustOption = readonly [name: string, value?: string]

export interface RustCommand {
  readonly program: string
  readonly isClippy: boolean
  readonly options: readonly RustOption[]
  readonly source: string
  readonly outDirectory: string
  /** The name of the outputs, without `lib` and the extension. */
  readonly stem: string
  /** Whether the output contains the code of the dependencies. Otherwise rustc needs only their metadata. */
  readonly links: boolean
  /** Whether cargo waits for the metadata, which is ready before the library. */
  readonly isPipelined: boolean
  /** Why the original command must run, locally and uncached, if it must. */
  readonly uncachedReason: UncachedReason | undefined
}

export const valuesOf = ({ options }: Pick<RustCommand, 'options'>, name: string): string[] =>
  options.flatMap(([one, value = '']) => (one === name ? [value] : []))

/** Returns the values of `-C name=value`, for the names that match. */
export const codegenValuesOf = (command: Pick<RustCommand, 'options'>, names: RegExp): string[] =>
  valuesOf(command, '-C').flatMap((text) => {
    const [name = ''] = text.split('=')
    return names.test(name) ? [text.slice(name.length + 1)] : []
  })

/** Returns the `-L` directories in which rustc looks for indirect dependencies, or else all the others. */
export const searchPathOf = (command: RustCommand, kind: 'crates' | 'native'): string[] =>
  valuesOf(command, '-L')
    .filter((text) => text.startsWith('dependency=') === (kind === 'crates'))
    .map((text) => text.replace(/^\w+=/, ''))

export const wordsOf = (options: readonly RustOption[]): string[] =>
  options.flatMap(([name, value]) => [
    ...(name ? [name] : []),
    ...(value === undefined ? [] : [value]),
  ])

/** Returns undefined for other programs, and for the queries and probes of cargo and of build scripts. */
export function parseRustCommand([program = '', ...rest]: readonly string[]):
  | RustCommand
  | undefined {
  const isClippy = basename(program) === 'clippy-driver'
  const isWrapped = !RUSTC.test(basename(program))
  if (!RUSTC.test(basename(isWrapped ? (rest.shift() ?? '') : program))) return undefined
  const options = parseOptions(rest)
  const all = (name: string): string[] => valuesOf({ options }, name)
  const [[source], [crate], [outDirectory]] = [all(''), all('--crate-name'), all('--out-dir')]
  const announces = all('--json').some((kinds) => kinds.includes('artifacts'))
  if (!announces || !source || !crate || outDirectory?.startsWith('/') !== true) return undefined
  const emit = all('--emit').join()
  const types = all('--crate-type').join()
  const links = emit.includes('link') && (all('--test').length > 0 || !/^r?lib$/.test(types))
  const unsupported = options.find(
    ([name, value = '']) =>
      (name === ''
        ? value !== source || value.startsWith('@')
        : !FLAGS.has(name) && !WITH_VALUE.has(name)) ||
      UNSUPPORTED.test(`${name} ${value}`) ||
      (links && name === '--target' && FOREIGN_LINKER.test(value)),
  )
  const isIncremental = codegenValuesOf({ options }, /^incremental$/).length > 0
  return {
    program,
    isClippy,
    options,
    source,
    outDirectory,
    links,
    stem: crate + (codegenValuesOf({ options }, /^extra-filename$/).at(-1) ?? ''),
    isPipelined: emit.includes('metadata') && emit.includes('link'),
    uncachedReason:
      isWrapped && !isClippy
        ? because('compilerWrapper', program)
        : isIncremental
          ? because('incremental')
          : unsupported && because('rustcOption', wordsOf([unsupported]).join(' ')),
  }
}

function parseOptions(words: readonly string[]): RustOption[] {
  const options: RustOption[] = []
  for (let at = 0; at < words.length; at += 1) {
    const word = words[at] ?? ''
    const [, spelled = '', joined] =
      /^(--[^=]*)(?:=(.*))?$/s.exec(word) ?? /^(-.?)(.+)?$/s.exec(word) ?? []
    const name = spelled === '--codegen' ? '-C' : spelled
    if (name === '') options.push(['', word])
    else if (!WITH_VALUE.has(name)) options.push([word])
    else {
      const value = joined ?? words[(at += 1)] ?? ''
      options.push([
        name,
        name === '-C' ? value.replace(/^[^=]*/, (key) => key.replaceAll('_', '-')) : value,
      ])
    }
  }
  return options
}
