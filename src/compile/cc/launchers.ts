/**
 * The launchers of `mesh with`: one in PATH for each compiler, and prefixes for cargo and cmake. Build directories record
 * their paths, so they are kept outside the cache, and work without `mesh with` and after mesh is removed.
 */
import { accessSync, constants, existsSync, realpathSync, statSync, symlinkSync } from 'node:fs'
import { basename, dirname, join, resolve } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { derivedId } from '../../base/random.ts'
import { findOnPath, findProgram } from '../../io/fs/find-program.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import type { Context } from '../../client/invocation/context.ts'
import { configuresWithCmake, type BuildDirectory } from '../build/build-directory.ts'
import { spareDirectory } from '../local/cache-directory.ts'
import { LAUNCHER_MARKER, LAUNCHERS, TOOLS_MARKER } from '../local/launcher-path.ts'
import type { CompileSettings } from '../local/settings.ts'
import { CMAKE_LAUNCHER_VARIABLES } from '../tools/cmake-hook.ts'
import {
  hasCcachePrefix,
  RUST_LAUNCHER,
  STAND_IN,
  type CargoChoices,
} from '../tools/own-settings.ts'
import { isClangTidy } from '../tools/tidy-programs.ts'
import { isCompiler } from './command/compile-command.ts'
import { hasClient } from '../../install/c-client.ts'
import { LauncherWriter } from './launcher-writer.ts'
import { isBuildTool } from './nested-tools.ts'
import { launcherHomeOf, writeToolHooks } from './tool-hooks.ts'

const PREFIX = 'mesh-cc'
/** The variable with the compilers' launchers, which the launcher of a build tool adds to PATH for a sub-build. */
const LAUNCHERS_ENV = 'MESH_LAUNCHERS'
/** These get a launcher only so that they wait for a local CPU. */
const FORTRAN = /^(?:.+-)?(?:gfortran|flang(?:-new)?)(?:-\d+)?$/
/** Builds look for these programs beside the compiler. */
const BINUTILS =
  /^(?:.+-)?(?:ar|as|ld|nm|ranlib|strip|obj(?:copy|dump)|readelf|size|addr2line|gcov|cpp)(?:-\d+)?$/
/** Wrappers of compilers in these directories need no `lib` or `include` beside them: tools find those anyway. */
const SYSTEM_DIRECTORIES = ['/usr/bin', '/bin']
/** The parts of an installation that clang's driver looks for beside `bin`; the last pattern is a target triple. */
const OF_INSTALLATION = /^(?:lib\w*|include|share|etc|sysroot|avr|\w+(?:-\w+){1,3})$/

const LISTINGS_MAX = 256
/** A directory that changed this recently may change again with the same timestamp. */
const RACY_MS = 3_000

/** The compilers and build tools in each directory of PATH, by the directory's identity and time of change. */
const listings = new BoundedMap<string, readonly string[]>(LISTINGS_MAX)

interface LaunchedBuild extends BuildDirectory {
  readonly words: readonly string[]
  readonly cargo: CargoChoices
}

/** Writes the launchers, and returns the variables that make a build use them. Throws MESH0503 only without a fallback. */
export function installLaunchers(
  context: Context,
  settings: CompileSettings,
  build: LaunchedBuild,
): { readonly env: Context['env']; readonly problem?: string } {
  let problem = ''
  for (const home of homesOf(context.env, settings))
    try {
      return { env: installAt(context, home, build) }
    } catch (error) {
      problem ||= `the launchers cannot be written: ${messageOf(error)}`
    }
  if (settings.hasFallback) return { env: {}, problem }
  throw new MeshError('MESH0503', problem, {
    hints: ['name another directory with XDG_STATE_HOME'],
  })
}

function* homesOf(env: Context['env'], { directory }: CompileSettings): Iterable<string> {
  const { HOME = '', XDG_STATE_HOME = '' } = env
  const state = XDG_STATE_HOME.startsWith('/') ? XDG_STATE_HOME : join(HOME, '.local/state')
  if (state.startsWith('/')) yield join(state, 'mesh', process.arch, LAUNCHERS)
  yield join(directory, LAUNCHERS)
  const spare = spareDirectory(env)
  if (spare !== undefined) yield join(spare, LAUNCHERS)
}

function installAt(context: Context, home: string, build: LaunchedBuild): Context['env'] {
  const { env, cwd } = context
  const { words } = build
  const { PATH = '/usr/bin:/bin' } = env
  const programs = programsIn(context, PATH)
  const writer = new LauncherWriter(context, home)
  const prefix = writer.forCompiler(join(home, PREFIX))
  // Fails on a file system that is mounted `noexec`.
  accessSync(prefix, constants.X_OK)
  const ofCompilers = writeForPath(writer, home, programs)
  const places = build.usesCmake ? [] : [...ofCompilers]
  // ccache splits its variable at spaces.
  const prefixed = [
    ...CMAKE_LAUNCHER_VARIABLES,
    ...(/\s/.test(prefix) || hasCcachePrefix(context) ? [] : ['CCACHE_PREFIX']),
  ]
  // cmake would record the launcher of make, unless its own launcher hides that.
  const isBareCmake = configuresWithCmake(words) && words[0]?.includes('/') === true
  if (!isBareCmake && hasClient()) places.push(writeToolLaunchers(writer, home, programs))
  return {
    ...writeToolHooks(writer, prefix, { cwd, env, words }),
    [LAUNCHERS_ENV]: ofCompilers.join(':'),
    ...Object.fromEntries(prefixed.map((name) => [name, env[name] ?? prefix])),
    PATH: pathWith(context.clock, PATH, places),
    // ccache would preprocess locally, and mistake the launcher for the compiler.
    CCACHE_DISABLE: '1',
    ...(build.cargo.wrapper === undefined && {
      RUSTC_WRAPPER: writer.forCompiler(join(home, RUST_LAUNCHER)),
    }),
  }
}

type Programs = readonly (readonly [name: string, path: string])[]

const getsLauncher = (name: string): boolean => isCompiler(name) || FORTRAN.test(name)

function namesIn(clock: Clock, directory: string): readonly string[] {
  const found = ifAccessible(() => statSync(directory, { throwIfNoEntry: false }))
  if (found === undefined) return []
  const key = `${found.dev} ${found.ino} ${found.ctimeMs}`
  const names =
    listings.get(key) ??
    readdirOrEmptySync(directory).filter(
      (one) => getsLauncher(one) || isBuildTool(one) || isClangTidy(one) || BINUTILS.test(one),
    )
  if (clock.wallMs() - found.ctimeMs > RACY_MS) listings.setNewest(key, names)
  return names
}

/** Returns the programs that get a launcher or a link. One in a relative directory gets none, since its name may lead elsewhere later. */
function programsIn({ clock, cwd }: Context, PATH: string): Programs {
  const programs = new Map<string, string | undefined>()
  for (const entry of PATH.split(':').filter((one) => !one.includes(LAUNCHER_MARKER))) {
    const isAbsolute = entry.startsWith('/')
    const directory = isAbsolute ? entry : resolve(cwd, entry)
    for (const name of namesIn(clock, directory).filter((one) => !programs.has(one))) {
      const path = findOnPath(name, directory)
      if (
        path !== undefined &&
        !(getsLauncher(name) && STAND_IN.test(basename(realpathSync(path))))
      )
        programs.set(name, isAbsolute ? path : undefined)
    }
  }
  return [...programs].flatMap(([name, path]) => (path === undefined ? [] : [[name, path]]))
}

/** Puts the launchers as late into PATH as they can be, so that a compiler which the build installs before them is found. */
function pathWith(clock: Clock, PATH: string, launchers: readonly string[]): string {
  const entries = PATH.split(':')
  const first = entries.findIndex(
    (one) => one.startsWith('/') && namesIn(clock, one).some((name) => !BINUTILS.test(name)),
  )
  return entries.toSpliced(Math.max(0, first), 0, ...launchers).join(':')
}

/** Writes a launcher for each build tool and clang-tidy in PATH, and returns their directory. A build by cmake keeps it. */
function writeToolLaunchers(writer: LauncherWriter, home: string, programs: Programs): string {
  const tools = new Map(programs.filter(([name]) => isBuildTool(name) || isClangTidy(name)))
  const directory = join(home, derivedId('path-tools', JSON.stringify([...tools.values()])))
  for (const [name, path] of tools)
    if (isClangTidy(name)) writer.forCompiler(join(directory, name), path)
    else writer.forBuildTool(join(directory, name), path)
  return directory
}

/** Writes the launcher of tests, and returns it. Its path is short, since meson prints it with each failure. */
export function writeTestLauncher(
  context: Context,
  env: Context['env'],
  observer: string,
): string | undefined {
  const home = launcherHomeOf(env)
  return (
    home &&
    new LauncherWriter(context, home).forCompiler(join(home, 'mesh-test'), observer, 'start')
  )
}

/** Writes a launcher for the clang-tidy at an absolute path, and returns it. `env` has the variables of `installLaunchers`. */
export function writeTidyLauncher(
  context: Context,
  env: Context['env'],
  path: string,
): string | undefined {
  const home = launcherHomeOf(env)
  if (home === undefined) return undefined
  const launcher = join(home, derivedId('path-tidy', path), basename(path))
  return ifAccessible(() => new LauncherWriter(context, home).forCompiler(launcher, path), 'ENOSPC')
}

/**
 * Returns the launcher for the make that a command names, which may have a path. `env` has the variables of
 * `installLaunchers`. Returns undefined if build tools have no launchers.
 */
export function makeLauncherOf(
  context: Context,
  env: Context['env'],
  program: string,
): string | undefined {
  const { PATH = '' } = env
  const home = launcherHomeOf(env)
  if (home === undefined || !PATH.includes(TOOLS_MARKER)) return undefined
  const found = program.includes('/')
    ? program
    : ifAccessible(() => findProgram(program, { path: PATH, cwd: context.cwd }))
  const path = found?.startsWith('/') === false ? `${context.cwd}/${found}` : found
  // A missing make is reported under the name that the user has given.
  if (path === undefined || path.includes(TOOLS_MARKER) || !existsSync(path)) return program
  const launcher = join(home, derivedId('path-tools', path), basename(path))
  return ifAccessible(() => {
    new LauncherWriter(context, home).forBuildTool(launcher, path)
    return launcher
  }, 'ENOSPC')
}

/** Writes a launcher for each compiler in PATH, and returns their directories. */
function writeForPath(writer: LauncherWriter, home: string, programs: Programs): string[] {
  const compilers = new Map(programs.filter(([name]) => getsLauncher(name)))
  const binutils = programs.filter(([name]) => BINUTILS.test(name))
  // Builds with other compilers in PATH get another directory.
  const paths = [...compilers, ...binutils].map(([, path]) => path)
  const directory = join(home, derivedId('path', JSON.stringify(paths)))
  const places = [directory]
  for (const [name, path] of compilers) writer.forCompiler(join(directory, name), path)
  linkPrograms(directory, binutils)
  for (const [bin, own] of Map.groupBy(compilers, ([, path]) => dirname(path))) {
    if (SYSTEM_DIRECTORIES.includes(bin)) continue
    // Do not name the directory `bin`: CMake searches for packages next to every `bin` directory in PATH.
    const place = join(directory, derivedId('.prefix', bin), 'compilers')
    for (const [name, path] of own) writer.forCompiler(join(place, name), path)
    linkPrograms(
      place,
      binutils.filter(([, path]) => dirname(path) === bin),
    )
    linkInstallation(bin, place)
    places.unshift(place)
  }
  return places
}

function linkPrograms(directory: string, programs: Programs): void {
  const present = new Set(readdirOrEmptySync(directory))
  // Without a compiler, there is no directory.
  if (present.size === 0) return
  for (const [name, path] of programs) if (!present.has(name)) link(path, join(directory, name))
}

function link(target: string, path: string): void {
  try {
    symlinkSync(target, path)
  } catch (error) {
    if (!hasCode(error, 'EEXIST')) throw error
  }
}

/** Whether a command's program is a launcher, which calls `mesh cc` itself. */
export function isCompilerWrapper(program: string, { PATH = '' }: Context['env']): boolean {
  if (program.includes('/'))
    return program.includes(LAUNCHER_MARKER) || program.endsWith(`/${LAUNCHERS}/${PREFIX}`)
  return (
    PATH.includes(LAUNCHER_MARKER) && findOnPath(program, PATH)?.includes(LAUNCHER_MARKER) === true
  )
}

/** Replaces a link to ccache or distcc that has a compiler's name with the compiler that it would run. */
export function skipStandIn(program: string, { PATH = '' }: Context['env']): string {
  if (!/ccache|distcc|icecc/.test(program + PATH)) return program
  const isStandIn = (path: string): boolean =>
    STAND_IN.test(basename(ifAccessible(() => realpathSync(path)) ?? ''))
  const candidates = PATH.split(':').flatMap((one) => findOnPath(basename(program), one) ?? [])
  const found = program.includes('/') ? program : candidates[0]
  if (found?.startsWith('/') !== true || !isStandIn(found)) return program
  return candidates.find((path) => !isStandIn(path)) ?? program
}

/**
 * clang-scan-deps, clangd and clang-tidy do not run the compiler of a command. They look for its configuration files and
 * its standard library around its path, so a launcher needs the same surroundings.
 */
function linkInstallation(bin: string, place: string): void {
  for (const [from, to, pattern] of [
    [bin, place, /\.cfg$/],
    [dirname(realpathSync(bin)), dirname(place), OF_INSTALLATION],
  ] as const)
    for (const name of readdirOrEmptySync(from).filter((one) => pattern.test(one)))
      link(join(from, name), join(to, name))
}
