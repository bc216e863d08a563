/**
 * Finds the `mesh with` above a process, and its settings. Build tools drop or change variables, so they are read from
 * /proc: scons passes on none, and debhelper changes HOME.
 */
import { readFileSync, readlinkSync, statSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
import { hasCode } from '../../base/errors.ts'
import { MAKE_SYNTAX, WITH_SYNTAX } from '../../client/invocation/build-commands.ts'
import { commandIndex, readCommandLine, type Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { userCacheDirectory } from '../../client/invocation/user-cache.ts'
import { liveStatOf, readUnlessExited, type ProcessStat } from '../../proc/process-stat.ts'
import { PRIVATE_DATA } from '../../wire/machines/node-file.ts'
import { parseSwitch } from '../local/settings.ts'

type Env = Context['env']
type Caller = Pick<Context, 'env' | 'pid'>

/** Environment variable that `mesh with` sets to its own pid. */
export const BUILD_PID_ENV = 'MESH_BUILD'
/** Maps the options that select a daemon to the environment variables that pass them to each compile. */
const ROUTES = { node: 'MESH_NODE', socket: 'MESH_SOCKET', data: 'MESH_DATA' } as const
/** A command of the build may give these a value of its own. */
const SETTING = /^MESH_(?:CC_\w+|NODE|SOCKET|DATA|TOKEN)$/
/** These lead to the user's cache, node and login. */
export const USER_PLACES = [
  'HOME',
  'XDG_CACHE_HOME',
  'XDG_CONFIG_HOME',
  'XDG_DATA_HOME',
  'XDG_RUNTIME_DIR',
]
const LOCAL: Env = { MESH_CC_LOCAL: '1' }
const MAIN = /\/cli\/main\.[jt]s$/
const DEPTH_MAX = 64
const KNOWN_MAX = 1_024

interface Wrapper {
  readonly stat: ProcessStat
  readonly cwd: string | undefined
  /** The settings, and each of USER_PLACES. */
  readonly variables: Env
  /** The settings that keep sources on this machine. No command of the build can change them. */
  readonly fixed: Env
}

/** The nearest wrapper at or above each process. */
const known = new BoundedMap<string, Wrapper | undefined>(KNOWN_MAX)
const ofCaller = new WeakMap<Caller, Wrapper | undefined>()

export function findWrapper(caller: Caller): Wrapper | undefined {
  if (!ofCaller.has(caller)) {
    // A daemon of the build is no descendant any more, but may have kept the variable.
    const declared = wrapperFrom(Number(caller.env[BUILD_PID_ENV]), 0)
    ofCaller.set(caller, declared ?? wrapperFrom(liveStatOf(caller.pid)?.parent ?? 0, 0))
  }
  return ofCaller.get(caller)
}

/** Returns the environment from which mesh takes its settings. Compilers get the caller's own. */
export const settingsEnvOf = (caller: Caller): Env => inherit(caller.env, findWrapper(caller))

/** Returns a context with those settings, for work that outlives its command and so must not get its disconnect signal. */
export const lastingContextOf = (context: Context): Context =>
  Object.create(context, { env: { value: settingsEnvOf(context) }, gone: { value: undefined } })

/** Returns the variables that select the daemon. Paths are made absolute, since compiles run in other directories. */
export function routeOf(
  { cwd, env }: Pick<Context, 'cwd' | 'env'>,
  optionOf: (name: string) => string | undefined,
): Env {
  const isGiven = Object.keys(ROUTES).some((option) => optionOf(option) !== undefined)
  return Object.fromEntries(
    Object.entries(ROUTES).map(([option, variable]) => {
      const value = isGiven ? optionOf(option) : env[variable]
      return [variable, value && option !== 'node' ? resolve(cwd, value) : value]
    }),
  )
}

const settingsIn = (env: Env): Env =>
  Object.fromEntries(Object.entries(env).filter(([name, value]) => value && SETTING.test(name)))

const inherit = (env: Env, wrapper: Wrapper | undefined): Env =>
  wrapper === undefined
    ? env
    : { ...env, ...wrapper.variables, ...settingsIn(env), ...wrapper.fixed }

function wrapperFrom(pid: number, depth: number): Wrapper | undefined {
  const stat = pid > 0 && depth < DEPTH_MAX ? liveStatOf(pid) : undefined
  if (stat === undefined) return undefined
  // The key includes the program name, because `exec` keeps the pid and the start time.
  const key = `${stat.pid} ${stat.startTicks} ${stat.name}`
  const find = (): Wrapper | undefined => {
    const outer = wrapperFrom(stat.parent, depth + 1)
    return readWrapper(stat, outer) ?? outer
  }
  const wrapper = known.has(key) ? known.get(key) : find()
  known.setNewest(key, wrapper)
  return wrapper
}

function readWrapper(stat: ProcessStat, outer: Wrapper | undefined): Wrapper | undefined {
  const proc = `/proc/${stat.pid}`
  const read = (file: string): string[] =>
    readUnlessExited(() => readFileSync(`${proc}/${file}`, 'utf8'))?.split('\0') ?? []
  const args = findBuildArguments(read('cmdline').slice(0, -1))
  const cwd = args && readUnlessExited(() => readlinkSync(`${proc}/cwd`))
  if (args === undefined || cwd === undefined) return undefined
  const own: Env = Object.fromEntries(read('environ').map((word) => word.split(/=(.*)/s, 2)))
  const env: Env = {
    ...inherit(own, outer),
    ...(args.flag('thinlto') && { MESH_CC_THINLTO: '1' }),
  }
  const isStandalone = args.flag('standalone')
  const routed = isStandalone
    ? args.withValue('data', join(userCacheDirectory(own, 'standalone'), PRIVATE_DATA))
    : args
  const route = routeOf({ cwd, env }, (name) => routed.text(name))
  const isLocal = parseSwitch(env['MESH_CC_LOCAL']?.trim() ?? '') === true
  const fixed = { ...outer?.fixed, ...(isStandalone && route), ...(isLocal && LOCAL) }
  // After sudo, root must not write to the user's cache, which also has the private node.
  if (readUnlessExited(() => statSync(proc).uid) !== statSync('/proc/self').uid)
    return {
      stat,
      cwd: undefined,
      variables: {},
      fixed: Object.keys(fixed).length > 0 ? LOCAL : {},
    }
  const variables = {
    ...Object.fromEntries(USER_PLACES.map((name) => [name, env[name]])),
    ...settingsIn({ ...env, ...route }),
  }
  return { stat, cwd, variables, fixed }
}

/** Returns the arguments of mesh, if this is the command line of a process that runs `mesh with` or `mesh make`. */
function findBuildArguments(words: readonly string[]): Arguments | undefined {
  const main = words.findIndex((word) => MAIN.test(word))
  const argv = main < 1 ? [] : words.slice(main + 1)
  const at = commandIndex(argv) ?? 0
  const syntax = [MAKE_SYNTAX, WITH_SYNTAX].find(({ name }) => name === argv[at])
  try {
    return syntax && readCommandLine(syntax, argv, at)
  } catch (error) {
    // mesh would have refused these arguments, so the process is another program.
    if (hasCode(error, 'MESH0002')) return undefined
    throw error
  }
}
