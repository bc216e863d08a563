/**
 * Collects local programs with everything they need to run elsewhere: symlinks, interpreters, shared libraries, and the
 * files that compilers, perl and python report.
 *
 * Only the requested compilers and interpreters are executed, and only to query their configuration.
 */
import { closeSync, existsSync, openSync, readFileSync, readSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import type { Clock } from '../../../base/clock.ts'
import { hasCode, MeshError } from '../../../base/errors.ts'
import { readElf } from '../../../formats/elf.ts'
import { LibraryResolver, LIBRARY_TRIPLETS } from '../../../formats/libraries.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { queryCompiler, isCompiler } from './query-compiler.ts'
import { queryTool } from './query-tool.ts'
import { developmentLibraries } from './development-libraries.ts'
import { packageFiles } from './package-files.ts'
import { FileSelection } from './file-selection.ts'

/** Programs that build scripts expect, captured if installed. */
const BASE_PROGRAMS = (
  'sh bash env true false echo cat cp mv rm ln ls mkdir rmdir chmod touch test [ expr printf pwd date sleep ' +
  'sort uniq head tail tee tr cut wc basename dirname readlink realpath mktemp seq split join comm paste od ' +
  'id uname nproc install stat du md5sum sha1sum sha256sum sha512sum cksum tac nl fold nice timeout xargs ' +
  'find grep egrep fgrep sed awk diff cmp patch tar gzip gunzip zcat xz unxz bzip2 bunzip2 zstd getconf which'
).split(' ')
/** System configuration files, captured if present. */
const BASE_FILES = ['/etc/os-release', '/etc/nsswitch.conf', '/etc/ld.so.conf']
/** The sandbox's mount points, and standard directories that programs expect. */
const FOLDERS = [
  '/build',
  '/dev',
  '/etc',
  '/home',
  '/proc',
  '/root',
  '/run',
  '/sys',
  '/tmp',
  '/var/tmp',
]
/** Plugins that the linker loads implicitly. Other plugins in that directory are captured with their compilers. */
const LINKER_FILES = ['/usr/lib/bfd-plugins/liblto_plugin.so', '/usr/lib/bfd-plugins/libdep.so']
const LINKER_TREES = LIBRARY_TRIPLETS.map((triplet) => `/usr/lib/${triplet}/ldscripts`)
const BUILD_PATH = ['/usr/bin', '/bin']
/** Matches directories that the sandbox mounts over, hiding the image's contents. */
const OF_BUILDS = /^\/(?:build|dev|tmp)\//
const SEARCH_PATH = '/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin'
const SCRIPT_LINE_BYTES = 256
const LINKER_SCRIPT = /GNU ld script|^\s*(?:INPUT|GROUP)\s*\(/
const LINKER_SCRIPT_BYTES_MAX = 64 * 1024
const WARNINGS_MAX = 100
const SKIPPED = new Set(['__pycache__'])

export interface CaptureResult {
  readonly selection: FileSelection
  readonly warnings: readonly string[]
}

/** Captures `tools` (program names or paths) and installed `packages`. Throws MESH0205 if one is not found. */
export async function captureTools(
  deps: { readonly clock: Clock },
  tools: readonly string[],
  options: {
    readonly packages?: readonly string[]
    readonly hasBase: boolean
    readonly path: string | undefined
  },
): Promise<CaptureResult> {
  const capture = new Capture(deps.clock, (options.path ?? SEARCH_PATH).split(':'))
  for (const tool of tools) await capture.tool(tool)
  for (const name of options.packages ?? []) await capture.package(name)
  if (options.hasBase) await capture.base()
  return capture.end()
}

class Capture {
  readonly #clock: Clock
  readonly #path: readonly string[]
  readonly #selection = new FileSelection()
  readonly #libraries = new LibraryResolver()
  readonly #warnings = new Set<string>()
  readonly #asked = new Set<string>()
  /** Queue of files whose dependencies have not been scanned yet. */
  readonly #open: { readonly path: string; readonly rpaths: readonly string[] }[] = []
  #needsLoaderCache = false
  /** Maps each interpreter to one captured script that uses it. */
  readonly #scripts = new Map<string, string>()

  constructor(clock: Clock, path: readonly string[]) {
    this.#clock = clock
    // Search the default build PATH before the user's, so that a wrapper script in a home directory is not picked.
    const rest = path.filter((directory) => directory.startsWith('/'))
    this.#path = [...new Set([...BUILD_PATH, ...rest])]
  }

  async tool(tool: string): Promise<void> {
    const path = this.#locate(tool)
    if (path === undefined)
      throw new MeshError('MESH0205', `there is no ${JSON.stringify(tool)} on this machine`, {
        hints: [`looked in ${this.#path.join(':')}`, 'install it, or give its path'],
      })
    const found = this.#selection.reach(path, tool)
    if (found?.stat.isDirectory() === true) this.#tree(path, tool)
    else await this.#program(path, tool)
    if (basename(path) !== 'rustup' && basename(found?.path ?? path) === 'rustup')
      this.#warn(
        `${tool} starts a toolchain of rustup, which is not taken: capture the directory that "rustc --print sysroot" prints, and have PATH begin with its bin`,
      )
    else if (OF_BUILDS.test(path))
      this.#warn(
        `${path} is hidden by the directory that each build has there: install it elsewhere`,
      )
    else if (!tool.includes('/') && !BUILD_PATH.includes(dirname(path)))
      this.#warn(
        `${tool} is at ${path}, where builds do not look: call it by its path, as mesh cc does`,
      )
  }

  /** Captures the files of an installed package and their dependencies. */
  async package(name: string): Promise<void> {
    for (const path of await packageFiles(this.#clock, name)) {
      const isProgram = /\/s?bin\/[^/]+$/.test(path)
      if (isProgram) await this.#program(path, name)
      else this.#file(path, name)
    }
  }

  async base(): Promise<void> {
    for (const name of BASE_PROGRAMS) {
      const path = this.#locate(name)
      if (path !== undefined) await this.#program(path, 'base')
    }
    for (const path of BASE_FILES) this.#file(path, 'base')
  }

  end(): CaptureResult {
    for (const [program, script] of this.#scripts)
      if (!this.#asked.has(this.#selection.reach(program, 'base')?.path ?? program))
        this.#warn(
          `${script} is a script of ${program}, whose modules are not taken: capture ${basename(program)} as well`,
        )
    if (this.#needsLoaderCache) this.#file('/etc/ld.so.cache', 'libraries')
    for (const path of FOLDERS)
      if (this.#selection.reach(path, 'folders')) this.#selection.folder(path)
    for (const path of FOLDERS) this.#selection.folder(path)
    return { selection: this.#selection, warnings: [...this.#warnings] }
  }

  #locate(tool: string): string | undefined {
    const scratch = new FileSelection()
    const candidates = tool.startsWith('/')
      ? [tool]
      : tool.includes('/')
        ? []
        : this.#path.map((directory) => join(directory, tool))
    return candidates.find((path) => scratch.reach(path, '') !== undefined)
  }

  /** Captures a program and the dependencies that it reports. */
  async #program(path: string, group: string): Promise<void> {
    this.#file(path, group)
    const names = this.#namesOf(path)
    const real = this.#selection.reach(path, group)?.path ?? path
    if (this.#asked.has(real)) return
    this.#asked.add(real)
    if (names.some(isCompiler)) await this.#compiler(path, group)
    if (names.some((name) => /^perl(?:5[.\d]*)?$/.test(name)))
      await this.#interpreter([path, '-e', 'print join("\\n", @INC)'], group)
    if (names.some((name) => /^python(?:\d[.\d]*)?$/.test(name)))
      await this.#interpreter(
        [
          path,
          '-I',
          '-S',
          '-c',
          'import sysconfig as s; print(s.get_path("stdlib")); print(s.get_path("platstdlib"))',
        ],
        group,
      )
    if (names.some((name) => /(?:^|-)ld(?:\.bfd)?$/.test(name))) {
      for (const file of LINKER_FILES) this.#file(file, group)
      for (const tree of LINKER_TREES) this.#tree(tree, group)
    }
  }

  /** Returns the base names of a program and of the symlinks that lead to it. */
  #namesOf(path: string): string[] {
    const links = new FileSelection()
    const real = links.reach(path, '')
    return [path, ...links.all.keys(), real?.path ?? path].map((one) => basename(one))
  }

  /** Captures a compiler's aliases, since makefiles may call `gcc` as `cc`. */
  #aliases(path: string, group: string): void {
    const real = this.#selection.reach(path, group)?.path
    for (const directory of new Set([...BUILD_PATH, dirname(path)]))
      for (const name of readdirOrEmptySync(directory)) {
        const alias = join(directory, name)
        if (isCompiler(name) && new FileSelection().reach(alias, '')?.path === real)
          this.#selection.reach(alias, group)
      }
  }

  async #compiler(path: string, group: string): Promise<void> {
    this.#aliases(path, group)
    const compilerFiles = await queryCompiler(this.#clock, path, (text) => this.#warn(text))
    for (const directory of compilerFiles.libraryDirectories)
      this.#libraries.addDirectory(directory)
    for (const file of compilerFiles.files) this.#file(file, group)
    for (const program of compilerFiles.programs) {
      const found = this.#locate(program)
      if (found !== undefined) await this.#program(found, group)
    }
    for (const tree of compilerFiles.trees) this.#tree(tree, group)
    this.#development([
      ...compilerFiles.libraryDirectories,
      ...compilerFiles.trees
        .filter((tree) => tree.endsWith('/include'))
        .map((tree) => `${tree}/../lib`),
    ])
  }

  /** Captures all development libraries, to match the headers that were captured. */
  #development(directories: readonly string[]): void {
    const group = 'libraries for headers'
    const left: string[] = []
    const real = directories.flatMap((path) => new FileSelection().reach(path, '')?.path ?? [])
    for (const directory of new Set(real)) {
      const { files, trees, tooLarge } = developmentLibraries(directory)
      for (const file of files) this.#file(file, group)
      for (const tree of trees) this.#tree(tree, group)
      left.push(...tooLarge)
    }
    if (left.length > 0)
      this.#warn(
        `left out for their size, capture their paths if builds link them: ${left.join(' ')}`,
      )
  }

  async #interpreter(argv: readonly string[], group: string): Promise<void> {
    const answer = await queryTool(this.#clock, argv, (text) => this.#warn(text))
    for (const line of new Set((answer ?? '').split('\n')))
      if (line.startsWith('/')) this.#tree(line, group)
  }

  #tree(path: string, group: string): void {
    for (const file of this.#selection.tree(path, group, SKIPPED))
      this.#open.push({ path: file, rpaths: [] })
    this.#drain(group)
  }

  #file(path: string, group: string): void {
    const file = this.#selection.file(path, group)
    if (file === undefined) return
    this.#open.push({ path: file, rpaths: [] })
    this.#drain(group)
  }

  #drain(group: string): void {
    for (let next = this.#open.pop(); next !== undefined; next = this.#open.pop())
      this.#follow(next.path, next.rpaths, group)
  }

  #follow(path: string, rpaths: readonly string[], group: string): void {
    const elf = readElf(path)
    if (elf === undefined) {
      this.#followText(path, group)
      return
    }
    const take = (file: string, inherited: readonly string[]): void => {
      const real = this.#selection.file(file, 'libraries')
      if (real !== undefined) this.#open.push({ path: real, rpaths: inherited })
    }
    if (elf.interpreter !== undefined) take(elf.interpreter, [])
    for (const { name, path: library, rpaths: inherited } of this.#libraries.neededBy({
      elf,
      path,
      rpaths,
    })) {
      if (library === undefined) {
        this.#warn(`${name}, which ${path} needs, was not found`)
        continue
      }
      const isTold = [...elf.runpath, ...inherited].length > 0
      if (!isTold && !this.#libraries.isDefault(dirname(library), elf))
        this.#needsLoaderCache = true
      take(library, inherited)
    }
  }

  /** Captures a script's interpreter, or the libraries that a linker script refers to. */
  #followText(path: string, group: string): void {
    const head = headOf(path)
    if (head.startsWith('#!')) {
      const words = (head.slice(2).split('\n')[0] ?? '').trim().split(/\s+/)
      const [interpreter = '', ...args] = words
      const isEnv = basename(interpreter) === 'env'
      const name = args.find((arg) => !arg.startsWith('-') && !arg.includes('='))
      this.#file(interpreter, group)
      const named = isEnv && name !== undefined ? this.#locate(name) : undefined
      if (named !== undefined) this.#file(named, group)
      const program = named ?? interpreter
      if (/\/(?:perl|python)[\d.]*$/.test(program) && !this.#scripts.has(program))
        this.#scripts.set(program, path)
      return
    }
    if (!/\.(?:so|a)$/.test(path) || !LINKER_SCRIPT.test(head)) return
    const text = readFileSync(path, 'utf8').slice(0, LINKER_SCRIPT_BYTES_MAX)
    const words = text.replaceAll(/\/\*[\s\S]*?\*\//g, ' ').split(/[\s(),]+/)
    for (const word of words) {
      if (word.startsWith('/')) for (const file of meantBy(word, path)) this.#file(file, group)
      else if (/^lib[^/]*\.(?:so|a)/.test(word)) this.#file(join(dirname(path), word), group)
    }
  }

  #warn(text: string): void {
    if (this.#warnings.size < WARNINGS_MAX) this.#warnings.add(text)
  }
}

/** Returns the candidates for a path in a linker script. Cross and conda compilers resolve it against a sysroot. */
function meantBy(word: string, script: string): string[] {
  const found = [word]
  for (let root = dirname(script); root !== '/'; root = dirname(root))
    if (existsSync(join(root, word))) found.push(join(root, word))
  return found
}

/** Returns the first bytes of a file, or an empty string if it is unreadable. */
function headOf(path: string): string {
  try {
    const file = openSync(path, 'r')
    try {
      const bytes = Buffer.alloc(SCRIPT_LINE_BYTES)
      return bytes.toString('latin1', 0, readSync(file, bytes, 0, bytes.byteLength, 0))
    } finally {
      closeSync(file)
    }
  } catch (error) {
    if (hasCode(error, 'EACCES', 'EPERM', 'ENOENT')) return ''
    throw error
  }
}
