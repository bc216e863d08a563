/**
 * The launchers that `mesh with` puts first in PATH: one script for each compiler, with the compiler's name. cmake records
 * their paths, so they stay in the cache directory and also work outside of `mesh with`.
 */
import {
  existsSync,
  mkdirSync,
  readFileSync,
  realpathSync,
  renameSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { shellQuote } from '../../base/quote.ts'
import { derivedId, randomId } from '../../base/random.ts'
import { findOnPath } from '../../io/fs/find-program.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import type { Context } from '../../client/invocation/context.ts'
import { isCompiler } from './command/compile-command.ts'

export const MESH = join(import.meta.dirname, '../../../bin/mesh')
const SOURCE_MAIN = join(import.meta.dirname, '../../cli/main.ts')
/** Wrappers call the C client directly, to avoid starting a shell for bin/mesh. In a checkout, `npm ci` compiles it. */
const [CLIENT, MAIN] = existsSync(SOURCE_MAIN)
  ? [join(import.meta.dirname, '../../../node_modules/.cache/mesh-client'), SOURCE_MAIN]
  : [
      join(import.meta.dirname, `../../cli/warm/mesh-client-${process.arch}`),
      join(import.meta.dirname, '../../cli/main.js'),
    ]
const LAUNCHERS = 'launchers'
/** Matches compiler wrappers that masquerade under a compiler's name. */
const STAND_IN = /^(?:s?ccache|distcc|icecc)/
/** Wrappers of compilers in these directories need no `lib` or `include` beside them: tools find those anyway. */
const SYSTEM_DIRECTORIES = ['/usr/bin', '/bin']
/** The parts of an installation that clang's driver looks for beside `bin`; the last pattern is a target triple. */
const OF_INSTALLATION = /^(?:lib\w*|include|share|etc|sysroot|avr|\w+(?:-\w+){1,3})$/

/** Writes the launchers and returns the environment variables that make a build use them. Throws MESH0503. */
export function writeCompilerWrappers(
  context: Context,
  cacheDirectory: string,
): Record<string, string> {
  const { PATH = '/usr/bin:/bin', RUSTC_WRAPPER = '' } = context.env
  const home = join(cacheDirectory, LAUNCHERS)
  const directories = PATH.split(':').filter((one) => one.startsWith('/') && !one.startsWith(home))
  const compilers = new Map<string, string>()
  for (const directory of directories)
    for (const name of readdirOrEmptySync(directory).filter(
      (one) => isCompiler(one) && !compilers.has(one),
    )) {
      const path = findOnPath(name, directory)
      if (path !== undefined && !STAND_IN.test(basename(realpathSync(path))))
        compilers.set(name, path)
    }
  // Builds with other compilers in PATH get another directory.
  const directory = join(home, derivedId('path', JSON.stringify([...compilers.values()])))
  const forCargo = join(home, 'rustc-wrapper')
  const places = [directory]
  try {
    writeLaunchers(context, directory, compilers)
    write(context, forCargo, scriptOf())
    for (const [bin, own] of Map.groupBy(compilers, ([, path]) => dirname(path))) {
      if (SYSTEM_DIRECTORIES.includes(bin)) continue
      // Do not name the directory `bin`: CMake searches for packages next to every `bin` directory in PATH.
      const place = join(directory, derivedId('.prefix', bin), 'compilers')
      writeLaunchers(context, place, own)
      linkInstallation(bin, place)
      places.unshift(place)
    }
  } catch (error) {
    throw new MeshError('MESH0503', `the launchers cannot be written: ${messageOf(error)}`, {
      where: directory,
      hints: ['name another directory with MESH_CC_CACHE'],
    })
  }
  // Disable ccache, which would preprocess locally and mistake the launcher for the compiler.
  return {
    PATH: [...places, PATH].join(':'),
    CCACHE_DISABLE: '1',
    // A wrapper that is no cache, such as that of a coverage tool, changes the compile and so stays.
    RUSTC_WRAPPER:
      RUSTC_WRAPPER === '' || STAND_IN.test(basename(RUSTC_WRAPPER)) ? forCargo : RUSTC_WRAPPER,
  }
}

/** Whether a command's program is a launcher, which calls `mesh cc` itself. */
export function isCompilerWrapper(program: string, { PATH = '' }: Context['env']): boolean {
  const marker = `/${LAUNCHERS}/path-`
  if (program.includes('/')) return program.includes(marker)
  return PATH.includes(marker) && findOnPath(program, PATH)?.includes(marker) === true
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

function writeLaunchers(
  context: Context,
  directory: string,
  compilers: Iterable<readonly [name: string, path: string]>,
): void {
  mkdirSync(directory, { recursive: true, mode: 0o700 })
  for (const [name, path] of compilers) write(context, join(directory, name), scriptOf(path))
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
      try {
        symlinkSync(join(from, name), join(to, name))
      } catch (error) {
        if (!hasCode(error, 'EEXIST')) throw error
      }
}

function hasClient(): boolean {
  if (!existsSync(CLIENT)) return false
  const source = join(import.meta.dirname, '../../cli/warm/mesh-client.c')
  return MAIN !== SOURCE_MAIN || statSync(source).mtimeMs <= statSync(CLIENT).mtimeMs
}

/** Without a compiler, the script takes it as its first argument. */
function scriptOf(...compiler: readonly string[]): string {
  const mesh = hasClient() ? [CLIENT, process.execPath, MAIN] : [MESH]
  // Fall back to the real compiler, so that builds configured with this script still work if mesh is uninstalled.
  return `#!/bin/sh
[ -x ${shellQuote(mesh[0] ?? '')} ] || exec ${compiler.map(shellQuote).join(' ')} "$@"
exec ${[...mesh, 'cc', ...compiler].map(shellQuote).join(' ')} "$@"
`
}

/** An unchanged launcher keeps its modification time, which build tools may compare. */
function write({ random }: Context, path: string, script: string): void {
  if (ifAccessible(() => readFileSync(path, 'utf8')) === script) return
  const draft = `${path}.${randomId(random, 'new')}`
  writeFileSync(draft, script, { mode: 0o755 })
  renameSync(draft, path)
}
