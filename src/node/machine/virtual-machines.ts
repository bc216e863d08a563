/**
 * This worker's VM support. VMs are offered only after a test boot, which runs in the background once the node is ready
 * and again when QEMU or the kernel is upgraded.
 */
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import type {
  Build,
  BuildSpec,
  Executor,
  IsolationBackend,
} from '../../worker/executor/executor.ts'
import { RefusedBuild } from '../../worker/executor/refused-build.ts'
import { formatVmSupport, type GuestVmSupport } from '../../worker/probe/vm-offer.ts'
import { findVmPrerequisites } from '../../worker/probe/vm-prerequisites.ts'
import type { PreparedVmLaunch } from '../../worker/vm/guest-build.ts'
import { VmExecutor } from '../../worker/vm/vm-executor.ts'
import type { Config } from '../config/config.ts'
import type { Machine } from './machine.ts'

const LOOK_MS = 10_000
/** Delay before repeating a test boot that failed or fell back to a slower mode, perhaps for a transient reason. */
const RETRY_MS = 10 * 60_000

interface VirtualMachinesDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly executor: Executor
  readonly machine: Pick<Machine, 'capacity' | 'kvm' | 'offerVms'>
}

interface Tried {
  /** Fingerprint of the VM components and KVM availability at the time of the test. */
  readonly stamp: string
  readonly atMs: number
  readonly offer: GuestVmSupport
}

export class VirtualMachines implements IsolationBackend, AsyncDisposable {
  readonly #deps: VirtualMachinesDeps
  readonly #config: Pick<Config, 'data' | 'isolation' | 'vm'>
  readonly #lifetime = new AbortController()
  /** Test boot results, by guest system. */
  readonly #tried = new Map<string, Tried>()
  #executor: VmExecutor | undefined
  #looking: Promise<void> | undefined
  #lookedAtMs = -Infinity

  constructor(deps: VirtualMachinesDeps, config: Pick<Config, 'data' | 'isolation' | 'vm'>) {
    this.#deps = deps
    this.#config = config
  }

  get isWanted(): boolean {
    return this.#config.vm.isWanted
  }

  start(spec: BuildSpec): Build {
    if (spec.guest === undefined && this.#config.isolation === 'vm')
      return new RefusedBuild('this node runs builds only in virtual machines')
    return (this.#executor ?? this.#deps.executor).start(spec)
  }

  /** Returns a launcher for an interactive shell in the job's VM. Throws MESH0604. */
  async shellOf(spec: BuildSpec, signal: AbortSignal): Promise<PreparedVmLaunch> {
    try {
      if (this.#executor === undefined) throw new Error('this node was started without --vm')
      return await this.#executor.shellOf(spec, signal)
    } catch (error) {
      throw new MeshError(
        'MESH0604',
        `its virtual machine cannot be started here: ${messageOf(error)}`,
      )
    }
  }

  /** Starts any test boots that are due. Rate-limited, so it can be called often. */
  look(): void {
    const { clock, log } = this.#deps
    if (this.#lifetime.signal.aborted) return
    if (this.#looking !== undefined || clock.nowMs() - this.#lookedAtMs < LOOK_MS) return
    // With VMs disabled, run only once, to remove VM snapshots left by an earlier run.
    this.#lookedAtMs = this.isWanted ? clock.nowMs() : Infinity
    this.#looking = (this.isWanted ? this.#look() : VmExecutor.clear(this.#config.data))
      .catch((error: unknown) => {
        if (!this.#lifetime.signal.aborted)
          log.warn({ err: error }, 'virtual machines could not be tried')
      })
      .finally(() => (this.#looking = undefined))
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#lifetime.abort()
    await this.#looking
    await this.#executor?.[Symbol.asyncDispose]()
  }

  async #look(): Promise<void> {
    const { clock, log, executor, machine } = this.#deps
    const { data, vm } = this.#config
    this.#executor ??= await VmExecutor.open({ executor, capacity: () => machine.capacity }, data)
    for (const prerequisites of await findVmPrerequisites(vm.kernelRoots)) {
      const { system } = prerequisites.guest
      const before = this.#tried.get(system)
      const stamp = `${prerequisites.stamp} ${machine.kvm.ok}`
      const isDue =
        before?.stamp !== stamp ||
        (before.offer.hasFailed === true && clock.nowMs() - before.atMs >= RETRY_MS)
      if (!isDue) continue
      const offer = await this.#executor.offer(prerequisites, machine.kvm, this.#lifetime.signal)
      this.#tried.set(system, { stamp, atMs: clock.nowMs(), offer })
      if (offer.why !== before?.offer.why)
        log.info(
          { system, guests: formatVmSupport(offer), reason: offer.why },
          'virtual machines were tried',
        )
      machine.offerVms([...this.#tried.values()].map((tried) => tried.offer))
    }
  }
}
