/**
 * Decides whether a trace shows all that the plug-ins of a compile have learned about the machine (docs/compile-path.md). Proc macros
 * are plug-ins too. Whatever is not known to be traced or pure prevents caching.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import { readCode, readSymbols, type ElfSymbol } from '../../formats/elf-contents.ts'
import { readElf } from '../../formats/elf.ts'
import { findSystemInstruction } from '../../formats/machine-code.ts'
import type { FileNode } from '../inputs/file-index.ts'
import type { LayerEntry } from '../job/derivation.ts'
import type { Trace } from '../trace/trace.ts'
import { because, type UncachedReason } from '../local/local-reason.ts'
import { isPureSymbol, SYSTEM_INTERFACE } from './pure-symbols.ts'

/** The code of these is not inspected. Instead, each function that a plug-in imports from them is judged by its name. */
const RUNTIME_LIBRARY = /^(?:ld-linux|lib(?:c|m|dl|rt|util|pthread|gcc_s|stdc\+\+)[.-])/
const C_LIBRARY = /^libc[.-]/
/** Arithmetic, and the compilers themselves. */
const TRUSTED_EXPORTER = /^(?:lib(?:m|gcc_s|gmp|mpfr|mpc|LLVM|clang-cpp)[.-]|cc1|clang(?:-\d+)?$)/
/** Functions of Rust's standard library that get a file's status and pass on only its type, in both manglings. */
const HIDES_STATUS = new RegExp(
  String.raw`^(?:_ZN|_R(?:N[vt]|Ms?\w{0,2}_)+Cs[^_]+_)3std(?:2fs(?:(?:4read|14read_to_string)5inner|24buffer_capacity_required)|3sys2fs6exists|` +
    String.raw`(?:4path|2fs)(?:NtB\w_)?(?:4Path\d+(?:(?:try_)?exists|is_(?:dir|file|symlink))|8DirEntry9file_type))|` +
    String.raw`^_ZN\d+_\$LT\$(?:\$RF\$)?std\.\.fs\.\.File\$u20\$as\$u20\$std\.\.io\.\.Read\$GT\$\d+read_to_`,
)
/** Rust's standard library imports `environ` for these. The tracer sees when either is called. */
const USES_ENVIRON = /3std3env7vars_os|3std(?:3sys|7process).*7Command/
/** Matches `Span::local_file` and its unstable forerunner, which ignore `--remap-path-prefix`. */
const GIVES_SOURCE_PATH = /10proc_macro\w*(?:4Span10local_file|10SourceFile4path)/
const FILES_KNOWN_MAX = 1_024

interface Plugins {
  /** The objects that the compiler has loaded. All are in the key. */
  readonly loaded: readonly FileNode[]
  /** The lines that came from them. */
  readonly trace: Trace
  readonly placed: ReadonlyMap<FileNode, LayerEntry>
  readonly tracer: string
}

const verdicts = new BoundedMap<string, string>(FILES_KNOWN_MAX)
const ownFindings = new BoundedMap<string, OwnFindings>(FILES_KNOWN_MAX)
const hidingFunctions = new BoundedMap<string, readonly ElfSymbol[]>(FILES_KNOWN_MAX)
const sourcePathUsers = new BoundedMap<string, boolean>(FILES_KNOWN_MAX)

function remembered<V>(known: BoundedMap<string, V>, key: string, compute: () => V): V {
  const value = known.get(key) ?? compute()
  known.setNewest(key, value)
  return value
}

function digestOf({ placed }: Plugins, node: FileNode): string {
  const entry = placed.get(node)
  return entry?.kind === 'file' ? entry.digest : ''
}

/** Returns why the result must not be cached. The caller checks the files and variables in the trace. */
export function findPluginMismatch(plugins: Plugins): UncachedReason | undefined {
  const { trace, loaded } = plugins
  const [program] = trace.started
  if (program !== undefined) return because('runsProgram', program)
  const [call] = [...trace.untraceable, ...trace.symbols.filter((name) => !isPureSymbol(name))]
  if (call !== undefined) return because('untraceableCall', call)
  if (trace.dates.length > 0) return because('readsClock')
  for (const node of loaded) {
    const use = RUNTIME_LIBRARY.test(node.name) ? '' : findUntracedUse(plugins, node)
    if (use !== '') return because('untraceableImport', node.name, use)
  }
  const stack = trace.statusStacks.find((one) => !hidesStatus(plugins, one))
  if (stack === undefined) return undefined
  const user = loaded.find(({ name }) => stack.includes(name)) ?? loaded[0]
  return because('readsFileStatus', user?.name)
}

/** Whether a proc macro contains a call that no trace shows, since rustc answers it. A stripped one may. */
export function asksForSourcePaths(node: FileNode | undefined): boolean {
  if (node === undefined) return false
  return remembered(
    sourcePathUsers,
    `${node.path} ${node.digest}`,
    () =>
      exportsOf([node.path])
        .values()
        .some((name) => name.startsWith('__rustc_proc_macro_decls')) &&
      (readSymbols(node.path, 'static')?.some(({ name }) => GIVES_SOURCE_PATH.test(name)) ?? true),
  )
}

/** Returns an import or an instruction, or an empty string. */
function findUntracedUse(plugins: Plugins, node: FileNode): string {
  const { loaded, placed, tracer } = plugins
  const digest = digestOf(plugins, node)
  const { instruction, imports } = remembered(ownFindings, digest, () => inspect(node.path, tracer))
  if (instruction !== undefined) return `instruction ${instruction}`
  if (imports.length === 0) return ''
  const named = (pattern: RegExp): FileNode[] =>
    [...placed.keys()].filter(({ kind, name }) => kind === 'file' && pattern.test(name))
  const exporters = [
    ...loaded.filter(({ name }) => !RUNTIME_LIBRARY.test(name)),
    ...named(TRUSTED_EXPORTER),
  ]
  return remembered(
    verdicts,
    digest + exporters.map((one) => digestOf(plugins, one)).join(),
    () => {
      const trusted = exportsOf(exporters.map(({ path }) => path))
      // The loader prefers the C library to a plug-in's own, and a program has copies of its variables.
      const ofSystem = exportsOf(named(C_LIBRARY).map(({ path }) => path))
      return (
        imports.find(
          (name) => !trusted.has(name) || ofSystem.has(name) || SYSTEM_INTERFACE.test(name),
        ) ?? ''
      )
    },
  )
}

interface OwnFindings {
  readonly instruction: string | undefined
  /** The imports that are neither traced nor pure. */
  readonly imports: readonly string[]
}

function inspect(path: string, tracer: string): OwnFindings {
  const [symbols, code] = [readSymbols(path, 'dynamic'), readCode(path)]
  if (symbols === undefined || code === undefined)
    return { instruction: undefined, imports: ['unreadable symbols'] }
  const traced = exportsOf([tracer])
  const isTraced = (name: string): boolean =>
    traced.has(name) ||
    (/^_*environ$/.test(name) && allSymbolsOf(path).some((one) => USES_ENVIRON.test(one.name)))
  const system = readElf(path)?.system
  return {
    instruction: code.flatMap((section) => findSystemInstruction(system, section) ?? [])[0],
    imports: symbols.flatMap(({ name, isImport }) =>
      isImport && !isPureSymbol(name) && !isTraced(name) ? [name] : [],
    ),
  }
}

const exportsOf = (paths: readonly string[]): Set<string> =>
  new Set(
    paths
      .flatMap((path) => readSymbols(path, 'dynamic') ?? [])
      .flatMap(({ name, isImport }) => (isImport ? [] : [name])),
  )

const allSymbolsOf = (path: string): ElfSymbol[] =>
  readSymbols(path, 'static') ?? readSymbols(path, 'dynamic') ?? []

/** Whether the call was made within a function that hides the status. An inlined or stripped one does not count. */
function hidesStatus(plugins: Plugins, stack: string): boolean {
  return stack.matchAll(/([^/]+)\+([\da-f]+)\//g).some(([, file, hex = '']) => {
    const node = plugins.placed.keys().find(({ name, kind }) => name === file && kind === 'file')
    if (node === undefined) return false
    const returnsTo = Number.parseInt(hex, 16)
    return remembered(hidingFunctions, digestOf(plugins, node), () =>
      allSymbolsOf(node.path).filter(({ name }) => HIDES_STATUS.test(name)),
    ).some(({ address, size }) => returnsTo > address && returnsTo <= address + size)
  })
}
