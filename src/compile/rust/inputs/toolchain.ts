/** Finds the files of rustc, its standard library and its linker, by tracing the compile of an empty crate. */
import { mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import * as z from 'zod'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { readElf } from '../../../formats/elf.ts'
import { findOnPath } from '../../../io/fs/find-program.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { FileIndex } from '../../inputs/file-index.ts'
import { findRuntimeDependencies } from '../../inputs/program-files.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { runCompiler, type CompilerProcess } from '../../local/run-compiler.ts'
import { parseTrace, type Trace } from '../../trace/trace.ts'
import { runTraced } from '../../trace/tracer.ts'
import { wordsOf, type RustCommand } from './command.ts'

export const SCRIPT_PATH = '/usr/bin:/bin'
const SCRIPT_PROGRAMS = ['cat', 'cp', 'env', 'mv', 'sort', 'wc']
const SELECTS_COMPILER = /^--(?:target|sysroot) /
const SELECTS_LINKER =
  /^-C (?:linker|link-self-contained|relocation-model|target-feature|link-args?=(?:-fuse-ld|--ld-path|-B|--target|--sysroot)\S*$)/
/** The second crate is for targets without `std`. */
const EMPTY_CRATES = [
  'pub fn main() {}',
  '#![no_std] #![no_main] #[panic_handler] fn stop(_: &core::panic::PanicInfo) -> ! { loop {} }',
]
/** If rust-src is installed, lints read the sources of common macros. A job that lacks them would have to run again. */
const MACRO_SOURCES = [
  ...['core/src/macros/mod.rs', 'core/src/panic.rs', 'alloc/src/macros.rs'],
  ...['std/src/macros.rs', 'std/src/panic.rs', 'std/src/thread/local.rs'],
].map((path) => `lib/rustlib/src/rust/library/${path}`)

const Paths = z.array(z.string())
const RustToolchain = z.object({
  /** The compiler itself, also where the command names a proxy of rustup. */
  program: z.string(),
  sysroot: z.string(),
  paths: Paths,
  /** The variables that the programs read. */
  variables: Paths,
  /** The directories for PATH and LD_LIBRARY_PATH in a job. */
  programDirectories: Paths,
  libraryDirectories: Paths,
  /** The probe holds while the files at the `watched` paths have this stamp. */
  watched: Paths,
  stamp: z.string(),
})
export type RustToolchain = z.infer<typeof RustToolchain>

interface Probe extends CompilerProcess {
  readonly command: RustCommand
  readonly index: FileIndex
  readonly cache: LocalCache
  readonly tracer: string
  readonly directory: string
}

const known = new BoundedMap<Digest, Promise<RustToolchain>>(32)

/** Returns the toolchain, with its linker if the command links. Throws LocalOnly. */
export async function findToolchain(probe: Probe): Promise<RustToolchain> {
  const { command, env, cwd, cache, index, tracer } = probe
  const words = wordsOf(
    command.options.filter(
      (one) =>
        SELECTS_COMPILER.test(one.join(' ')) ||
        (command.links && SELECTS_LINKER.test(one.join(' '))),
    ),
  )
  const { PATH = SCRIPT_PATH, RUSTUP_TOOLCHAIN, RUSTUP_HOME } = env
  const found = command.program.includes('/') ? command.program : findOnPath(command.program, PATH)
  if (found?.startsWith('/') !== true) throw new LocalOnly(because('cannotRun', command.program))
  const inodeOf = (path: string): number | undefined => index.walk(index.root, path)?.node.inode
  const isProxy = inodeOf(found) === inodeOf(`${dirname(found)}/rustup`)
  // Unless cargo was started through rustup, a proxy chooses the toolchain by files and settings at each call.
  const choice = isProxy && (RUSTUP_TOOLCHAIN ?? (await sysrootOf({ cwd, env }, found)))
  const key = sha256(
    JSON.stringify([found, choice, RUSTUP_HOME, PATH, words, command.links, tracer]),
  )
  const isCurrent = (one: RustToolchain): boolean => index.stampOf(one.watched) === one.stamp
  const load = async (): Promise<RustToolchain> => {
    const saved = RustToolchain.safeParse(
      JSON.parse(cache.get('answer', key)?.toString() ?? '0'),
    ).data
    if (saved !== undefined && isCurrent(saved)) return saved
    const sysroot = await sysrootOf({ cwd, env }, found)
    const program = isProxy ? join(sysroot, 'bin', basename(found)) : found
    const toolchain = describe(
      probe,
      { program, sysroot },
      await traceEmptyCrate(probe, [program, ...words]),
    )
    cache.set('answer', key, Buffer.from(JSON.stringify(toolchain)))
    return toolchain
  }
  const earlier = known.get(key)
  const toolchain = earlier && (await earlier.catch(() => undefined))
  if (toolchain !== undefined && isCurrent(toolchain)) return toolchain
  const loading = (known.get(key) === earlier ? undefined : known.get(key)) ?? load()
  known.setNewest(key, loading)
  return await loading
}

async function sysrootOf(where: CompilerProcess, program: string): Promise<string> {
  const printed = await runCompiler(where, [program, '--print', 'sysroot'])
  if (printed?.code !== 0) throw new LocalOnly(because('compilerProbeFailed', program))
  return printed.stdout.toString().trim()
}

async function traceEmptyCrate(
  { command, env, tracer, directory }: Probe,
  words: readonly string[],
): Promise<Trace> {
  using scratch = mkdtempDisposableSync(join(directory, 'probe-'))
  const cwd = scratch.path
  const kind = command.links ? ['--crate-type=bin'] : ['--crate-type=lib', '--emit=metadata']
  // Keep clippy from finding a configuration, which belongs to a package and not to the toolchain.
  const plain = { ...env, CLIPPY_CONF_DIR: cwd, CLIPPY_ARGS: undefined, MESH_TRACE_OUT_DIR: cwd }
  writeFileSync(join(cwd, 'clippy.toml'), '')
  for (const text of EMPTY_CRATES) {
    writeFileSync(join(cwd, 'probe.rs'), text)
    const printed = await runTraced(
      { cwd, env: plain },
      [...words, ...kind, '--crate-name', 'probe', '--out-dir', cwd, 'probe.rs'],
      { tracer, source: '' },
    )
    if (printed?.code === 0) return parseTrace(printed.trace)
  }
  throw new LocalOnly(because('compilerProbeFailed', command.program))
}

function describe(
  { index, env, command }: Probe,
  compiler: Pick<RustToolchain, 'program' | 'sysroot'>,
  trace: Trace,
): RustToolchain {
  const path = (env['PATH'] ?? SCRIPT_PATH).split(':').filter((one) => one.startsWith('/'))
  const isFile = (one: string): boolean =>
    /^\/(?!dev\/)/.test(one) && index.walk(index.root, one)?.node.kind === 'file'
  const started = trace.started.map((name) => findOnPath(name, path.join(':')) ?? name)
  const used = [
    compiler.program,
    ...trace.programs,
    ...started,
    ...trace.read,
    ...trace.found,
  ].filter(isFile)
  const wrapper = trace.programs.find(
    (one, at) => readElf(one) === undefined || (at > 0 && !command.links),
  )
  if (wrapper !== undefined) throw new LocalOnly(because('compilerWrapper', wrapper))
  const tools = used.filter((one) => /\/(?:bin|libexec)\//.test(one))
  const untraceable = trace.read.includes('probe.rs')
    ? tools.find(isStaticProgram)
    : compiler.program
  if (untraceable !== undefined) throw new LocalOnly(because('untraceableProgram', untraceable))
  const standard = trace.listed.filter((one) => /\/rustlib\/[^/]+\/lib$/.test(one))
  const runtime = findRuntimeDependencies(
    [
      ...trace.programs,
      ...used.filter((one) => /(?:plugin|gold)\.so$/.test(one)),
      '/bin/sh',
      ...SCRIPT_PROGRAMS.map((name) => findOnPath(name, SCRIPT_PATH) ?? `/bin/${name}`),
    ],
    env,
  )
  const paths = new Set([
    ...used,
    ...trace.found.filter((one) => one.startsWith('/') && !one.startsWith('/dev/')),
    ...MACRO_SOURCES.map((one) => join(compiler.sysroot, one)),
    ...runtime.paths,
    // The tracer and proc macros need these parts of the C library.
    ...runtime.paths.flatMap((one) =>
      one.endsWith('/libc.so.6')
        ? ['libdl.so.2', 'libm.so.6', 'libgcc_s.so.1'].map((name) => join(dirname(one), name))
        : [],
    ),
    ...standard.flatMap((one) =>
      readdirOrEmptySync(one)
        .filter((name) => /\.(?:rlib|rmeta|so)$/.test(name))
        .map((name) => `${one}/${name}`),
    ),
  ])
  const inPath = used.filter((one) => one !== compiler.program && path.includes(dirname(one)))
  const rivals = inPath.flatMap((one) => path.map((directory) => join(directory, basename(one))))
  const watched = [
    ...new Set([
      ...paths.values().filter(isFile),
      ...standard,
      ...rivals,
      `${compiler.sysroot}/lib/rustlib`,
    ]),
  ]
  return {
    ...compiler,
    paths: [...paths],
    variables: [...new Set(trace.variables)],
    programDirectories: [...new Set(path)].filter((directory) =>
      inPath.some((one) => dirname(one) === directory),
    ),
    libraryDirectories: runtime.env['LD_LIBRARY_PATH']?.split(':') ?? [],
    watched,
    stamp: index.stampOf(watched),
  }
}

function isStaticProgram(path: string): boolean {
  const elf = readElf(path)
  return (
    elf !== undefined &&
    elf.kind !== 'object' &&
    elf.needed.length === 0 &&
    elf.soname === undefined
  )
}
