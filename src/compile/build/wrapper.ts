/**
 * Finds the `mesh with` above a process, and its settings. Build tools drop or change variables, so they are read from
 * /proc: scons passes on none, and debhelper changes HOME.
 */
import { readFileSync, readlinkSync, statSync } from 'node:fs'
import { join, resolve } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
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
const PLACES = ['HOME', 'XDG_CACHE_HOME', 'XDG_CONFIG_HOME', 'XDG_DATA_HOME', 'XDG_RUNTIME_DIR']
const MAIN = /\/cli\/main\.[jt]s$/
const WITH_VALUE = /^(?:--(?:node|socket|data|color|jobs)|-j)$/
const DEPTH_MAX = 64
const KNOWN_MAX = 1_024

interface Wrapper {
  readonly stat: ProcessStat
  readonly cwd: string | undefined
  /** The settings, and each of PLACES. */
  readonly variables: Env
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

function inherit(env: Env, wrapper: Wrapper | undefined): Env {
  if (wrapper === undefined) return env
  const { variables } = wrapper
  const isLocal = parseSwitch(variables['MESH_CC_LOCAL']?.trim() ?? '') === true
  return { ...env, ...variables, ...settingsIn(env), ...(isLocal && { MESH_CC_LOCAL: '1' }) }
}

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
  const options = optionsOfBuildCommand(read('cmdline'))
  const cwd = options && readUnlessExited(() => readlinkSync(`${proc}/cwd`))
  if (options === undefined || cwd === undefined) return undefined
  const own: Env = Object.fromEntries(read('environ').map((word) => word.split(/=(.*)/s, 2)))
  if (options.has('standalone'))
    options.set('data', join(userCacheDirectory(own, 'standalone'), PRIVATE_DATA))
  const env: Env = {
    ...inherit(own, outer),
    ...(options.has('thinlto') && { MESH_CC_THINLTO: '1' }),
  }
  // After sudo, root must not write to the user's cache.
  if (readUnlessExited(() => statSync(proc).uid) !== statSync('/proc/self').uid)
    return { stat, cwd: undefined, variables: { MESH_CC_LOCAL: env['MESH_CC_LOCAL'] } }
  const variables = {
    ...Object.fromEntries(PLACES.map((name) => [name, env[name]])),
    ...settingsIn({ ...env, ...routeOf({ cwd, env }, (name) => options.get(name)) }),
  }
  return { stat, cwd, variables }
}

/** Returns the options of mesh, if this is the command line of a process that runs `mesh with` or `mesh make`. */
function optionsOfBuildCommand(words: readonly string[]): Map<string, string> | undefined {
  const main = words.findIndex((word) => MAIN.test(word))
  if (main < 1) return undefined
  const options = new Map<string, string>()
  let command: string | undefined
  for (let at = main + 1; at < words.length && command !== 'make'; at += 1) {
    const word = words[at] ?? ''
    const [name = '', joined] = word.replace(/^--?/, '').split(/=(.*)/s)
    if (word === '--' || (command !== undefined && !word.startsWith('-'))) break
    if (!word.startsWith('-')) command = word
    else options.set(name, (WITH_VALUE.test(word) ? words[(at += 1)] : joined) ?? '')
  }
  return command === 'with' || command === 'make' ? options : undefined
}
