/** Runs a compile as part of its build. Builds live as long as the process, usually the resident client. */
import { derivedId } from '../../base/random.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context } from '../../client/invocation/context.ts'
import { Build } from '../build/build.ts'
import { CancelledByUser } from '../build/cancellation.ts'
import { CpuSlots } from '../build/cpu-slots.ts'
import { findEnclosingBuild, type BuildIdentity } from '../build/identity.ts'
import { LocalCompileLimiter } from '../build/local-compile-limiter.ts'
import { MeshContact } from '../build/mesh-contact.ts'
import { lastingContextOf } from '../build/wrapper.ts'
import { withUsableCache } from '../local/cache-directory.ts'
import { settingsOf, type CompileSettings } from '../local/settings.ts'
import type { CompilerCall, KeyedCompile } from './language.ts'
import { mayWarn } from './fallback.ts'
import { OriginalCommands } from './original-commands.ts'
import { Run } from './run.ts'
import { sharedContext } from './shared-context.ts'

const EXIT_INTERRUPTED = 130
/** Bounds the plans that one command keeps in memory. */
const CALLS_AT_ONCE = 512
/** Variables and options that choose a daemon. */
const ROUTE_VARIABLES = ['MESH_NODE', 'MESH_SOCKET', 'MESH_TOKEN', 'MESH_DATA']
const ROUTE_OPTIONS = ['node', 'socket', 'data']

const localLimiter = new LocalCompileLimiter()
const originals = new OriginalCommands(localLimiter)
const builds = new Map<string, Build>()

type RunCall<P extends KeyedCompile> = (call: CompilerCall<P>, context: Context) => Promise<number>

/** Runs one compiler command, and resolves to its exit status. */
export function compile<P extends KeyedCompile>(
  context: Context,
  args: Arguments,
  call: CompilerCall<P>,
): Promise<number> {
  return inBuild<P>(context, args, (run) => run(call, context))
}

/** Runs a command unchanged when a local CPU is free. A link that rustc or a script starts uses the CPU of its caller. */
export function runOriginal(context: Context, words: readonly string[]): Promise<number> {
  if (context.gone === undefined) shareCpus(context, findEnclosingBuild(context))
  return originals.cpuAbove(context.pid) ? context.become(words) : originals.run(context, words)
}

/** Makes a command that has its own process take turns with the other commands of its build. */
function shareCpus({ env }: Context, { leader, isBuildTool }: BuildIdentity): void {
  // Without a build tool, the leader is that of the process group, which may have unrelated commands.
  const user = `${leader.pid} ${env['HOME']} ${env['MESH_CC_CACHE']}`
  const slots = new CpuSlots(isBuildTool ? String(leader.pid) : derivedId('group', user))
  if (!slots.isHeldAbove()) localLimiter.shareWith(slots)
}

/** Ends all builds, so that a process which has served compiles can exit. */
export function endBuilds(): void {
  for (const build of builds.values()) void build.end({ isLast: true })
  MeshContact.closeAll()
}

/** Runs compiler commands concurrently. Starts no more after a failure, and resolves to the exit status of the first. */
export function compileAll<P extends KeyedCompile>(
  context: Context,
  args: Arguments,
  calls: readonly CompilerCall<P>[],
): Promise<number> {
  return inBuild<P>(context, args, async (run, signal) => {
    const shared = sharedContext(context, signal)
    let exit = 0
    await mapLimited(calls, CALLS_AT_ONCE, async (call) => {
      signal.throwIfAborted()
      const code = exit || (await run(call, shared))
      exit ||= code
    })
    return exit
  })
}

function inBuild<P extends KeyedCompile>(
  context: Context,
  args: Arguments,
  work: (run: RunCall<P>, signal: AbortSignal) => Promise<number>,
): Promise<number> {
  return withBuild(context, args, (scope) => {
    const { build, signal, warning } = scope
    const runCall: RunCall<P> = async (call, own) => {
      if (warning !== undefined && mayWarn(own, call.source) && own.isDue?.(warning) !== false)
        await own.stderr.write(`mesh cc: ${warning}\n`)
      const run = new Run({ ...call, ...scope, context: own })
      try {
        return await run.untilDone(args.all('image'))
      } catch (error) {
        if (error instanceof CancelledByUser) build.log.add({ isCancelled: true })
        else if (!signal.aborted) run.record({ outcome: 'failed' })
        throw error
      }
    }
    return work(runCall, signal)
  })
}

export interface BuildScope {
  readonly build: Build
  readonly settings: CompileSettings
  /** Why the cache is not the one that the user has chosen. */
  readonly warning: string | undefined
  readonly localLimiter: LocalCompileLimiter
  readonly originals: OriginalCommands
  /** Aborts when the caller is interrupted. */
  readonly signal: AbortSignal
}

/** Runs `work` as a part of the caller's build, and resolves to its exit status. */
export async function withBuild(
  context: Context,
  args: Arguments,
  work: (scope: BuildScope) => Promise<number>,
): Promise<number> {
  // A wrapper only waits for this compile, which may need its CPU.
  originals.cpuAbove(context.pid)?.[Symbol.dispose]()
  const lasting = lastingContextOf(context)
  const { settings, warning } = await withUsableCache(lasting, settingsOf(lasting.env))
  const identity = findEnclosingBuild(context)
  const isResident = context.gone !== undefined
  if (!isResident) shareCpus(context, identity)
  const build = buildOf(lasting, args, { settings, identity, isResident })
  using _ = build.enter()
  const interrupted = new AbortController()
  // The resident background process does not get the user's Ctrl-C, so it treats a disconnect as an interrupt.
  const listening = isResident ? undefined : context.onInterrupt(() => interrupted.abort())
  const signal = context.gone ?? interrupted.signal
  try {
    return await work({ build, settings, warning, localLimiter, originals, signal })
  } catch (error) {
    if (interrupted.signal.aborted) return EXIT_INTERRUPTED
    throw error
  } finally {
    listening?.[Symbol.dispose]()
    if (!isResident) await build.end({ isLast: !identity.isBuildTool })
  }
}

function buildOf(
  context: Context,
  args: Arguments,
  {
    settings,
    identity,
    isResident,
  }: {
    readonly settings: CompileSettings
    readonly identity: BuildIdentity
    readonly isResident: boolean
  },
): Build {
  const route = [
    ...ROUTE_VARIABLES.map((name) => context.env[name]),
    ...ROUTE_OPTIONS.map((name) => args.text(name)),
  ]
  const key = JSON.stringify([identity.id, settings, route])
  let build = builds.get(key)
  if (build === undefined) {
    const onEnd = (): void => void builds.delete(key)
    const contact = settings.isLocal
      ? undefined
      : MeshContact.of(context, args, { settings, isResident })
    const deps = { context, args, settings, localLimiter, onEnd, isResident }
    build = new Build({ ...deps, contact }, identity)
    builds.set(key, build)
  }
  return build
}
