/** The files that build tools read for mesh: they put it before the compilers of cmake and scons. */
import { existsSync } from 'node:fs'
import { basename, dirname, join } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { findOnPath } from '../../io/fs/find-program.ts'
import { configuresWithCmake, type BuildDirectory } from '../build/build-directory.ts'
import { BUILD_PID_ENV } from '../build/wrapper.ts'
import { withoutLaunchers } from '../local/launcher-path.ts'
import { MAKE, SCONS } from '../tools/bare-jobs.ts'
import { CMAKE_HOOK, CMAKE_HOOK_SUFFIX, initialCacheOf } from '../tools/cmake-hook.ts'
import { COMPILER } from './command/compile-command.ts'
import type { LauncherWriter } from './launcher-writer.ts'

type Env = Context['env']

/** The variable that names the initial cache for cmake. */
const CMAKE_CACHE_ENV = 'MESH_CMAKE_CACHE'
const SCONSTRUCT = ['SConstruct', 'Sconstruct', 'sconstruct', 'SConstruct.py']

/** Changes how scons starts a command. Signatures stay, so a build without mesh rebuilds nothing. */
const siteInitOf = (prefix: string): string => `def _use_mesh():
    import os, re
    import SCons.Node.FS, SCons.Platform.posix, SCons.Script.Main
    spawn = SCons.Platform.posix.subprocess_spawn
    def spawn_with_mesh(sh, escape, cmd, args, env):
        if re.match(${JSON.stringify(COMPILER.source)}, os.path.basename(args[0].strip('"'))):
            args = [escape(${JSON.stringify(prefix)})] + list(args)
            env = dict(env, ${BUILD_PID_ENV}=os.environ.get('${BUILD_PID_ENV}', ''))
        return spawn(sh, escape, cmd, args, env)
    SCons.Platform.posix.subprocess_spawn = spawn_with_mesh
    # --site-dir has replaced the usual site directories.
    top = SCons.Node.FS.get_default_fs().SConstruct_dir
    SCons.Script.Main._load_all_site_scons_dirs(top.get_internal_path())
_use_mesh()
`

export const isScons = ([program = '']: readonly string[]): boolean => SCONS.test(basename(program))

/** Writes the files, and returns the variables that lead to them. */
export function writeToolHooks(
  writer: LauncherWriter,
  prefix: string,
  { cwd, env, words }: Pick<Context, 'cwd' | 'env'> & { readonly words: readonly string[] },
): Env {
  const home = dirname(prefix)
  const usesScons = isScons(words) || SCONSTRUCT.some((name) => existsSync(join(cwd, name)))
  // scons splits its variable at blanks, and takes one site directory.
  const takesSite =
    usesScons &&
    !/\s/.test(home) &&
    !/--(?:no-)?site-dir/.test(`${words.join()} ${env['SCONSFLAGS']}`)
  const site = takesSite && writer.forText(join(home, 'scons/site_init.py'), siteInitOf(prefix))
  writer.forText(prefix + CMAKE_HOOK_SUFFIX, CMAKE_HOOK)
  return {
    [CMAKE_CACHE_ENV]: writer.forText(join(home, 'initial-cache.cmake'), initialCacheOf(prefix)),
    ...(site && { SCONSFLAGS: `--site-dir=${dirname(site)} ${env['SCONSFLAGS'] ?? ''}`.trim() }),
  }
}

/** Returns the directory of the launchers, from the variables that `writeToolHooks` has returned. */
export const launcherHomeOf = ({ [CMAKE_CACHE_ENV]: path }: Env): string | undefined =>
  path && dirname(path)

/** Returns the command and the further variables with which all compiles of a cmake directory reach mesh. */
export function withCmakeHooks(
  words: readonly string[],
  env: Env,
  { makeProgram = '' }: BuildDirectory,
): { readonly words: readonly string[]; readonly env: Env } {
  const [program = '', ...rest] = words
  const { PATH = '', [CMAKE_CACHE_ENV]: initialCache } = env
  // The user's own options come later and win.
  if (
    configuresWithCmake(words) &&
    initialCache !== undefined &&
    rest.length > 0 &&
    !program.endsWith('-gui')
  )
    return { words: [program, '-C', initialCache, ...rest], env: {} }
  // `cmake --build` starts make by its path. So would `$(MAKE)` in a sub-build, past the launcher that shows it the compilers.
  const name = basename(makeProgram)
  const isInPath =
    words.includes('--build') &&
    MAKE.test(name) &&
    findOnPath(name, withoutLaunchers(PATH)) === makeProgram
  return { words, env: isInPath && env['MAKE'] === undefined ? { MAKE: name } : {} }
}
