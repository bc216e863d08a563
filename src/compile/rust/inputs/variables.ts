/** Chooses the variables of a job. A job gets no others, and its trace shows whether it asked for one. */
import { readFileSync } from 'node:fs'
import type { Context } from '../../../client/invocation/context.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'

type Env = Context['env']

const OF_PACKAGE = /^(?:CARGO_(?:PKG_\w+|MANIFEST_\w+|CRATE_NAME|BIN_NAME)|OUT_DIR)$/
/** Variables that cargo sets for some crates. They are in a job if its sources name them. */
export const OF_CARGO = /^CARGO(?:_BIN_EXE_.+|_TARGET_TMPDIR|_PRIMARY_PACKAGE)?$/
const OF_CLIPPY = /^(?:CLIPPY_\w+|CARGO_PRIMARY_PACKAGE)$/
/** mesh sets or removes these for the compiler, so no result may depend on their values. */
export const REPLACED =
  /^(?:PATH|LD_LIBRARY_PATH|LD_PRELOAD|TMPDIR|(?:CARGO_)?MAKEFLAGS|MFLAGS|MESH_TRACE\w*)$/
/** rustc and linkers read these only to find temporary space, or to format what they print when they fail. */
const WITHOUT_EFFECT =
  /^(?:TE?MP|TEMPDIR|PWD|CI|TERM\w*|COLORTERM|NO_COLOR|CLICOLOR\w*|GCC_COLORS|LANG\w*|LC_\w+|RUST_BACKTRACE|FAKE\w+)$/
/** Directories in PATH with the launchers of `mesh with`, or with another tool under the name `cc`. */
const OF_WRAPPERS = /\/launchers\/path-|\/(?:s?ccache|distcc|icecc)(?:\/bin)?\/?$/

/** Whether a variable that rustc or the linker has read belongs to the key. */
export const affectsCompiler = (name: string): boolean =>
  !REPLACED.test(name) && !WITHOUT_EFFECT.test(name)

/** Returns what the package's build script printed. cargo's two layouts of its build directory have different files for that. */
export const buildScriptOutputOf = ({ OUT_DIR }: Env): string =>
  (OUT_DIR === undefined ? [] : ['output', 'run/stdout'])
    .map((name) => ifAccessible(() => readFileSync(`${OUT_DIR}/../${name}`, 'utf8')) ?? '')
    .join('\n')

/** Returns the names of the variables that cargo and the crate's build script have set for it. */
export function variablesOfCargo(env: Env, isClippy: boolean): string[] {
  return [
    ...Object.keys(env).filter(
      (name) => OF_PACKAGE.test(name) || (isClippy && OF_CLIPPY.test(name)),
    ),
    ...(buildScriptOutputOf(env).match(/(?<=^cargo::?rustc-env=)[^=\n]+/gm) ?? []),
  ]
}

/** The environment for a rustc that mesh starts: it lacks the descriptors of cargo's jobserver, and needs the real linker. */
export const localEnvironment = (env: Env): Env => ({
  ...env,
  PATH: env['PATH']
    ?.split(':')
    .filter((one) => !OF_WRAPPERS.test(one))
    .join(':'),
  CARGO_MAKEFLAGS: undefined,
  MAKEFLAGS: undefined,
  MFLAGS: undefined,
})
