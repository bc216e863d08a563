/**
 * Decides which of the user's variables a test gets on a worker. No system call shows that a test reads one, so mesh can
 * know neither that a variable is needless nor that it is harmless. Beyond the usual ones, the user chooses. Pure.
 */
import * as z from 'zod'
import { matchesGlob } from '../../../base/glob.ts'
import type { Context } from '../../../client/invocation/context.ts'
import { withoutUrlLogins } from '../../../base/credentials.ts'
import { LAUNCHERS } from '../../local/launcher-path.ts'

type Env = Context['env']

/** The pattern for each variable that no other one matches. */
export const ALL = 'all'

/** The choice for each name, pattern with `*`, and ALL. */
export const VariableChoices = z.record(z.string().max(1_000), z.enum(['send', 'drop']))
export type VariableChoices = z.infer<typeof VariableChoices>

const USUAL: ReadonlySet<string> = new Set(
  [
    // A login and its shell.
    'HOME USER USERNAME LOGNAME SHELL PATH PWD OLDPWD SHLVL _ HOSTNAME MAIL MOTD_SHOWN TMPDIR TZ',
    'EDITOR VISUAL PAGER MANPATH INFOPATH LESS LESSOPEN LESSCLOSE LS_COLORS LSCOLORS HISTSIZE HISTCONTROL',
    'LANG LANGUAGE LC_ALL LC_ADDRESS LC_COLLATE LC_CTYPE LC_IDENTIFICATION LC_MEASUREMENT LC_MESSAGES',
    'LC_MONETARY LC_NAME LC_NUMERIC LC_PAPER LC_TELEPHONE LC_TIME',
    // A terminal, and a session on a desktop or through SSH. These say where a service is, and hold no key to it.
    'TERM COLORTERM TERM_PROGRAM TERM_PROGRAM_VERSION VTE_VERSION COLUMNS LINES TMUX TMUX_PANE STY WINDOW',
    'NO_COLOR CLICOLOR CLICOLOR_FORCE DISPLAY WAYLAND_DISPLAY WINDOWID XAUTHORITY DESKTOP_SESSION',
    'DBUS_SESSION_BUS_ADDRESS SSH_AUTH_SOCK SSH_AGENT_PID SSH_CLIENT SSH_CONNECTION SSH_TTY GPG_TTY',
    'XDG_CACHE_HOME XDG_CONFIG_HOME XDG_DATA_HOME XDG_STATE_HOME XDG_CONFIG_DIRS XDG_DATA_DIRS XDG_RUNTIME_DIR',
    'XDG_CURRENT_DESKTOP XDG_MENU_PREFIX XDG_SEAT XDG_VTNR',
    'XDG_SESSION_CLASS XDG_SESSION_DESKTOP XDG_SESSION_ID XDG_SESSION_TYPE',
    // The settings of the harness and of mesh.
    'CTEST_PARALLEL_LEVEL CTEST_OUTPUT_ON_FAILURE CTEST_PROGRESS_OUTPUT MESON_TESTTHREADS MESON_NUM_PROCESSES',
    'CMAKE_BUILD_PARALLEL_LEVEL CARGO_BUILD_JOBS MESH_NODE MESH_SOCKET MESH_DATA MESH_WARM MESH_PROGRESS',
    'MESH_CC_LOCAL MESH_CC_LOCAL_CPUS MESH_CC_FALLBACK MESH_CC_CACHE MESH_CC_CACHE_SIZE MESH_CC_THINLTO MESH_CC_LOG',
  ].flatMap((line) => line.split(' ')),
)
/** `mesh with` sets these for its launchers, which a job does not have. Projects use the prefix too. */
const OF_MESH =
  /^(?:MESH_(?:BUILD|JOBS|TESTS|CTEST_HOOK|LAUNCHERS|ADJUSTED|CMAKE_CACHE|MAKE_JOBS|SCRIPT_TOOLS)|CCACHE_DISABLE)$/
const LAUNCHER_PATH = new RegExp(`/${LAUNCHERS}/(?:mesh-cc|rustc-wrapper|scons)$`)
/** With these, a worker could act as the user. */
const MESH_TOKEN = /^MESH_(?:CC_CACHE_|CACHE_)?TOKEN$/

/** Whether `mesh with` has set a variable for its own use. */
export const isOfMesh = (name: string, value: string): boolean =>
  OF_MESH.test(name) || LAUNCHER_PATH.test(value)

/** A name wins over a pattern, and a longer pattern over a shorter one. */
function choiceFor(
  name: string,
  value: string,
  choices: VariableChoices,
): 'send' | 'drop' | 'undecided' {
  const rules = Object.entries(choices)
  const named = rules.find(([pattern]) => pattern === name && pattern !== ALL)?.[1]
  if (named !== undefined) return named
  const [matched] = rules
    .filter(([pattern]) => pattern !== ALL && matchesGlob(pattern, name))
    .toSorted(([a, ofA], [b, ofB]) => b.length - a.length || ofA.localeCompare(ofB))
  const isUsual = USUAL.has(name) && withoutUrlLogins(value) === value
  const choice = matched?.[1] ?? (isUsual ? 'send' : choices[ALL]) ?? 'undecided'
  return choice === 'send' && MESH_TOKEN.test(name) ? 'drop' : choice
}

/** Takes the variables of the user's command, and returns sorted names. */
export function sortVariables(
  env: Env,
  choices: VariableChoices,
): Record<'dropped' | 'undecided', string[]> {
  const own = Object.keys(env).filter(
    (name) => env[name] !== undefined && !isOfMesh(name, env[name]),
  )
  const { drop = [], undecided = [] } = Object.groupBy(own.toSorted(), (name) =>
    choiceFor(name, env[name] ?? '', choices),
  )
  return { dropped: drop, undecided }
}
