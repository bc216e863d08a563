/**
 * Queries a compiler for the dependencies that its ELF headers do not list: passes, assembler, linker, include
 * directories, start files and libraries. This captures whatever the compiler was configured with.
 *
 * The idea comes from icecream's `icecc-create-env`. The options are gcc's, which clang also supports.
 */
import { dirname, join } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { queryTool } from './query-tool.ts'

/** Programs to locate with `-print-prog-name`. */
const PASSES = [
  'as',
  'ar',
  'cc1',
  'cc1plus',
  'collect2',
  'f951',
  'g++-mapper-server',
  'ld',
  'ld.bfd',
  'ld.gold',
  'ld.lld',
  'lto-wrapper',
  'lto1',
  'nm',
  'objcopy',
  'objdump',
  'ranlib',
  'readelf',
  'strip',
]
/** Files to locate with `-print-file-name`: the C library, and runtime files that may be outside the compiler's directory. */
const FILES = [
  ...['crt1.o', 'Scrt1.o', 'rcrt1.o', 'gcrt1.o', 'grcrt1.o', 'Mcrt1.o', 'crti.o', 'crtn.o'],
  // clang uses these files to find the gcc installation that provides its headers and libraries.
  ...['crtbegin.o', 'crtbeginS.o', 'crtbeginT.o', 'crtend.o', 'crtendS.o'],
  ...[
    'c',
    'm',
    'mvec',
    'pthread',
    'dl',
    'rt',
    'util',
    'resolv',
    'anl',
    'crypt',
    'thread_db',
  ].flatMap((name) => [`lib${name}.so`, `lib${name}.a`]),
  ...['libc_nonshared.a', 'libpthread_nonshared.a', 'libg.a', 'libmcheck.a'],
  ...[
    'gcc_s',
    'stdc++',
    'gomp',
    'atomic',
    'itm',
    'quadmath',
    'asan',
    'ubsan',
    'tsan',
    'lsan',
  ].flatMap((name) => [`lib${name}.so`, `lib${name}.a`]),
  ...['libgcc_s.so.1', 'libsupc++.a', 'libgfortran.so', 'libgfortran.a', 'liblto_plugin.so'],
  ...['libgomp.spec', 'libsanitizer.spec', 'libitm.spec', 'libgfortran.spec', 'specs'],
]
const LANGUAGES = ['c', 'c++'] as const

const COMPILER = /(?:^|-)(?:gcc|g\+\+|cc|c\+\+|cpp|clang|clang\+\+|gfortran)(?:-\d+(?:\.\d+)*)?$/

export const isCompiler = (name: string): boolean => COMPILER.test(name)

export interface CompilerDependencies {
  /** Absolute paths, or names to be looked up in PATH. */
  readonly programs: readonly string[]
  readonly files: readonly string[]
  /** Directories to capture recursively. */
  readonly trees: readonly string[]
  /** The compiler's library search path. These directories are not captured as a whole. */
  readonly libraryDirectories: readonly string[]
}

export async function queryCompiler(
  clock: Clock,
  compiler: string,
  onWarning: (text: string) => void,
): Promise<CompilerDependencies> {
  const ask = (...args: string[]): Promise<string | undefined> =>
    queryTool(clock, [compiler, ...args])
  const programs: string[] = []
  const files: string[] = []
  const trees: string[] = []
  for (const name of PASSES) {
    const answer = (await ask(`-print-prog-name=${name}`))?.trim() ?? ''
    if (answer === '') continue
    programs.push(answer)
    // gcc's internal programs, such as cc1, need the plugins and data in their directory.
    if (/\/gcc[^/]*\//.test(answer)) trees.push(dirname(answer))
  }
  for (const name of FILES) {
    const answer = (await ask(`-print-file-name=${name}`))?.trim() ?? ''
    if (answer.startsWith('/')) files.push(answer)
  }
  const directories = (await ask('-print-search-dirs')) ?? ''
  const install = /^install:\s*(\/\S.*)$/m.exec(directories)?.[1]?.trim()
  if (install !== undefined) trees.push(install)
  const resources = (await ask('-print-resource-dir'))?.trim()
  if (resources?.startsWith('/') === true) trees.push(resources)
  files.push(...configurationsIn((await ask('--version')) ?? ''))
  for (const language of LANGUAGES) {
    const text = await ask('-E', '-v', '-x', language, '/dev/null')
    // The C++ query may fail for a compiler that supports only C.
    if (text !== undefined) trees.push(...includeDirectories(text))
    else if (language === 'c') onWarning(`${compiler} does not report its include directories`)
  }
  const libraries = /^libraries:\s*=?(.*)$/m.exec(directories)?.[1] ?? ''
  return {
    programs: [...new Set(programs)],
    files: [...new Set(files)],
    trees: [...new Set(trees)],
    libraryDirectories: libraries.split(':').filter((path) => path.startsWith('/')),
  }
}

/** Lists clang's configuration files. There is one per driver name, and it may set the include directories. */
function configurationsIn(version: string): string[] {
  const directories = [...version.matchAll(/^Configuration file: (\/.*)$/gm)].map(([, path = '']) =>
    dirname(path),
  )
  return directories.flatMap((directory) =>
    readdirOrEmptySync(directory).flatMap((name) =>
      name.endsWith('.cfg') ? [join(directory, name)] : [],
    ),
  )
}

function includeDirectories(text: string): string[] {
  const [, list = ''] =
    /#include <\.\.\.> search starts here:\n([\s\S]*?)End of search list\./.exec(text) ?? []
  return list
    .split('\n')
    .map((line) => line.trim().replace(/ \(framework directory\)$/, ''))
    .filter((line) => line.startsWith('/'))
}
