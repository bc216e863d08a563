/**
 * The in-process executor, which starts builds through the native spawner. When the spawner dies its builds fail, and
 * the next build starts a new one.
 */
import { messageOf } from '../../base/errors.ts'
import { openBuildRuntime, type BuildRuntime } from './build-runtime.ts'
import {
  SANDBOX_METHODS,
  whyCannotIsolate,
  whyCannotStartBuild,
  type BuildSpec,
  type CgroupSupport,
  type SandboxChoice,
  type ForbiddenSandboxMethods,
} from './executor-protocol.ts'
import type { Build, Executor, ExecutorDeps, ThrottleControl } from './executor.ts'
import { RefusedBuild } from './refused-build.ts'
import { findSandboxHelper } from '../sandbox/helper-program.ts'
import { RunningBuild } from '../running/running-build.ts'
import { createSandboxDirectory } from '../sandbox/sandbox.ts'
import { Spawner } from '../spawner/spawner.ts'

/**
 * Opens the in-process executor. Returns undefined if the spawner or its sandbox does not work here, since the spawner
 * cannot start the other sandbox methods.
 */
export async function openLocalExecutor(
  { clock, log }: ExecutorDeps,
  { directory, forbid }: { readonly directory: string; readonly forbid: ForbiddenSandboxMethods },
): Promise<Executor | undefined> {
  const isPlain = SANDBOX_METHODS.every((method) => method === 'none' || forbid.includes(method))
  if (forbid.includes('helper') && !isPlain) return undefined
  await using stack = new AsyncDisposableStack()
  const home = await createSandboxDirectory(directory)
  let spawner: Spawner
  let program: string
  try {
    program = await findSandboxHelper(home)
    spawner = new Spawner(program, home)
    stack.defer(() => spawner[Symbol.asyncDispose]())
    // Send a no-op request to check that the spawner works: on an old kernel it dies before it responds.
    await spawner.makeFifos([])
  } catch (error) {
    log.info({ reason: messageOf(error) }, 'there is no spawner: another process starts builds')
    return undefined
  }
  const runtime = await openBuildRuntime(clock, {
    directory,
    forbid: isPlain ? forbid : ['bwrap', 'unshare'],
    spawner() {
      if (spawner.problem === undefined) return spawner
      log.warn({ reason: spawner.problem }, 'the spawner is started again')
      return (spawner = new Spawner(program, home))
    },
    onError: (error) => log.warn({ reason: messageOf(error) }, 'job control of builds'),
  })
  stack.use(runtime)
  if (!isPlain && runtime.deps.sandbox.method !== 'helper') return undefined
  return new LocalExecutor(runtime, stack.move())
}

class LocalExecutor implements Executor {
  readonly #runtime: BuildRuntime
  /** Closes the build runtime, then the spawner. */
  readonly #components: AsyncDisposable
  readonly #builds = new Map<string, RunningBuild>()
  #isClosing = false

  constructor(runtime: BuildRuntime, components: AsyncDisposable) {
    this.#runtime = runtime
    this.#components = components
  }

  get sandbox(): SandboxChoice {
    return this.#runtime.deps.sandbox
  }
  get cgroupSupport(): CgroupSupport {
    return this.#runtime.cgroupSupport
  }

  get throttle(): ThrottleControl {
    return this.#runtime.deps.throttle
  }

  start(spec: BuildSpec): Build {
    const refusal =
      whyCannotStartBuild(spec, { isClosing: this.#isClosing, running: this.#builds }) ??
      whyCannotIsolate(spec, this.sandbox)
    if (refusal !== undefined) return new RefusedBuild(`attempt ${spec.attempt}: ${refusal}`)
    const listeners: ((sizeBytes: number) => void)[] = []
    const running = new RunningBuild(this.#runtime.deps, spec, (sizeBytes) => {
      for (const listener of listeners) listener(sizeBytes)
    })
    this.#builds.set(spec.attempt, running)
    void running.outcome.then(() => this.#builds.delete(spec.attempt))
    return {
      outcome: running.outcome,
      cancel: () => running.cancel(),
      setLimits: (limits) => running.setLimits(limits),
      setJobs: (jobs, options) => running.setJobs(jobs, options?.isHard),
      freeze: (isFrozen) => running.freeze(isFrozen),
      onLog: (listener) => void listeners.push(listener),
      onLoad: (listener) => running.onLoad(listener),
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isClosing = true
    const builds = [...this.#builds.values()]
    for (const build of builds) build.cancel()
    await Promise.all(builds.map((build) => build.outcome))
    await this.#components[Symbol.asyncDispose]()
  }
}
