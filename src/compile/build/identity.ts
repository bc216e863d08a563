/** Identifies the build that a compile belongs to: the enclosing `mesh with`, or the outermost make or ninja ancestor. */
import { readFileSync, readlinkSync } from 'node:fs'
import { hostname } from 'node:os'
import { basename } from 'node:path'
import { BoundedMap } from '../../base/bounded-map.ts'
import { Redactor } from '../../base/credentials.ts'
import { derivedId } from '../../base/random.ts'
import { bootId, liveStatOf, readUnlessExited, type ProcessStat } from '../../proc/process-stat.ts'
import type { Context } from '../../client/invocation/context.ts'
import { BUILD_PID_ENV, findWrapper } from './wrapper.ts'

const BUILD_TOOL = /^(?:[bg]?make|ninja(?:-build)?|samu|scons|waf|cargo|b2)$/
const MAY_TAKE_VALUE = /^-(?!j\d)[^=]*$/
const FLAGS_OF_MAKE = /^-[Bikns]+$/
const DEPTH_MAX = 64
const KNOWN_MAX = 1_024
const NAME_CHARS_MAX = 100

export interface BuildIdentity {
  /** The build's request id, derived identically by every process. */
  readonly id: string
  readonly name: string
  /** The process whose exit ends the build. */
  readonly leader: Pick<ProcessStat, 'pid' | 'startTicks'>
  /** False if no build tool was found and `leader` is just the compile's process group leader. */
  readonly isBuildTool: boolean
}

/** Cache of the outermost build tool at or above a process, keyed by pid and start time. */
const known = new BoundedMap<string, BuildIdentity | undefined>(KNOWN_MAX)
let machine: string | undefined

export function findEnclosingBuild(context: Pick<Context, 'env' | 'cwd' | 'pid'>): BuildIdentity {
  const { env, cwd, pid } = context
  const declared = Number(env[BUILD_PID_ENV])
  const wrapper = findWrapper(context)?.stat ?? (declared > 0 ? liveStatOf(declared) : undefined)
  if (wrapper !== undefined) return wrapperIdentity(wrapper)
  const self = liveStatOf(pid)
  const tool = self && toolAbove(self.parent, 0)
  if (tool !== undefined) return tool
  // Without a build tool, identify the build by its process group, whose leader may already have exited.
  const group = self?.group ?? pid
  const leader = liveStatOf(group) ?? { pid: group, startTicks: 0 }
  // Each cache has its own build. With a shared id, the first to become idle would close the request of the others.
  const cache = env['MESH_CC_CACHE']
  const id = cache ? derivedId('r', `${idOf(leader)} ${cache}`) : idOf(leader)
  return { id, name: `${basename(cwd)}: cc`, leader, isBuildTool: false }
}

export function buildIdentityOfProcess(leader: BuildIdentity['leader']): BuildIdentity {
  const { pid } = leader
  const read = (file: string): string[] =>
    readUnlessExited(() => readFileSync(`/proc/${pid}/${file}`, 'utf8'))?.split('\0') ?? []
  const words = new Redactor().learn(read('environ')).words(read('cmdline'))
  const start = words.findIndex((word) => word === '--' || BUILD_TOOL.test(basename(word)))
  const [program = 'build', ...rest] = words.slice(
    words[start] === '--' ? start + 1 : start < 0 ? commandAfterWith(words) : start,
  )
  const mayTakeValue = (option: string): boolean =>
    MAY_TAKE_VALUE.test(option) && !(program.endsWith('make') && FLAGS_OF_MAKE.test(option))
  // Include only targets: all members see the name, and options and variables may contain secrets.
  const targets = rest.filter(
    (word, at) => /^[A-Za-z][\w./-]*$/.test(word) && !mayTakeValue(rest[at - 1] ?? ''),
  )
  const directory = readUnlessExited(() => readlinkSync(`/proc/${pid}/cwd`)) ?? ''
  const name = `${basename(directory)}: ${[basename(program), ...targets].join(' ')}`
  return {
    id: idOf(leader),
    name: name.slice(0, NAME_CHARS_MAX).toWellFormed(),
    leader,
    isBuildTool: true,
  }
}

/** Finds the command of a `mesh with` without `--`. After an option, which may hold a secret, it finds none. */
function commandAfterWith(words: readonly string[]): number {
  const at = words.indexOf('with') + 1
  return words[at]?.startsWith('-') === true ? words.length : at
}

export const hasBuildEnded = ({ leader }: BuildIdentity): boolean =>
  leader.startTicks > 0 && liveStatOf(leader.pid)?.startTicks !== leader.startTicks

/** Returns the identity of a `mesh with` process, cached because every compile of the build needs it. */
function wrapperIdentity(wrapper: ProcessStat): BuildIdentity {
  const key = `wrapper ${wrapper.pid} ${wrapper.startTicks}`
  const identity = known.get(key) ?? buildIdentityOfProcess(wrapper)
  known.setNewest(key, identity)
  return identity
}

function toolAbove(pid: number, depth: number): BuildIdentity | undefined {
  const stat = pid > 0 && depth < DEPTH_MAX ? liveStatOf(pid) : undefined
  if (stat === undefined) return undefined
  return remembered(stat, () => {
    const outer = toolAbove(stat.parent, depth + 1)
    if (outer !== undefined) return outer
    return BUILD_TOOL.test(stat.name) ? buildIdentityOfProcess(stat) : undefined
  })
}

function remembered(
  stat: ProcessStat,
  find: () => BuildIdentity | undefined,
): BuildIdentity | undefined {
  // The key includes the program name, because `exec make` keeps the shell's pid and start time.
  const key = `${stat.pid} ${stat.startTicks} ${stat.name}`
  const identity = known.has(key) ? known.get(key) : find()
  known.setNewest(key, identity)
  return identity
}

function idOf({ pid, startTicks }: BuildIdentity['leader']): string {
  machine ??= `${hostname()} ${bootId()} ${readUnlessExited(() => readlinkSync('/proc/self/ns/pid'))}`
  return derivedId('r', `${machine} ${pid} ${startTicks}`)
}
