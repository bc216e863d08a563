/** The isolator of a worker with virtual machines: it runs builds with a `guest` in one, and passes the others on to the sandbox. */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { removeTree } from '../../files/threads/remove-job.ts'
import type { Build, BuildSpec, Executor, IsolationBackend } from '../executor/executor.ts'
import { RefusedBuild } from '../executor/refused-build.ts'
import type { FeatureProbeResult } from '../probe/machine-property.ts'
import type { GuestVmSupport } from '../probe/vm-offer.ts'
import type { VmPrerequisites } from '../probe/vm-prerequisites.ts'
import { readHostLayout } from '../sandbox/sandbox-layout.ts'
import { sandboxDirectory } from '../sandbox/sandbox.ts'
import type { PreparedVmLaunch } from './guest-build.ts'
import type { GuestSize } from './guest-size.ts'
import { VmProvisioner, type VmRuntimeConfig } from './vm-provisioner.ts'
import { probeVmSupport } from './probe-vm-support.ts'

interface VmExecutorDeps {
  readonly executor: Pick<Executor, 'start' | 'sandbox'>
  readonly capacity: () => GuestSize
}

export class VmExecutor implements IsolationBackend, AsyncDisposable {
  readonly #executor: VmExecutorDeps['executor']
  readonly #data: string
  readonly #vmProvisioner: VmProvisioner
  readonly #hosts = new Map<string, VmRuntimeConfig>()

  private constructor({ executor, capacity }: VmExecutorDeps, data: string) {
    this.#executor = executor
    this.#data = data
    const layout = readHostLayout(sandboxDirectory(data))
    this.#vmProvisioner = new VmProvisioner(
      { sandbox: executor, layout, capacity },
      join(data, 'vm'),
    )
  }

  /** Opens the executor and removes old snapshots from `data`. VMs stay disabled until `offer` is called. */
  static async open(deps: VmExecutorDeps, data: string): Promise<VmExecutor> {
    await VmExecutor.clear(data)
    await mkdir(join(data, 'vm'), { mode: 0o711 })
    return new VmExecutor(deps, data)
  }

  static clear(data: string): Promise<void> {
    return removeTree(join(data, 'vm'))
  }

  /** Tests VMs of one system, and enables them with the configuration that worked. Throws only on abort. */
  async offer(
    prerequisites: VmPrerequisites,
    kvm: FeatureProbeResult,
    signal: AbortSignal,
  ): Promise<GuestVmSupport> {
    const { system } = prerequisites.guest
    const { method, reasons } = this.#executor.sandbox
    if (method === 'none') return { system, why: `QEMU needs a sandbox: ${reasons.at(-1)}` }
    const directory = sandboxDirectory(this.#data)
    const deps = { vmProvisioner: this.#vmProvisioner, sandbox: this.#executor, directory, kvm }
    const { host, ...told } = await probeVmSupport(deps, prerequisites, signal)
    this.#forget(system)
    if (host === undefined) return { system, ...told }
    this.#hosts.set(system, host)
    const kernel = host.ownKernel?.held.value.digest
    return { system, ...told, vm: { isAccelerated: host.isAccelerated, ...(kernel && { kernel }) } }
  }

  start(spec: BuildSpec): Build {
    if (spec.guest === undefined) return this.#executor.start(spec)
    const host = this.#hosts.get(spec.guest.system)
    if (host === undefined) return new RefusedBuild(noGuests(spec))
    return this.#vmProvisioner.start(host, spec)
  }

  /** Prepares a launcher for an interactive shell in a VM. */
  async shellOf(spec: BuildSpec, signal: AbortSignal): Promise<PreparedVmLaunch> {
    const host = this.#hosts.get(spec.guest?.system ?? '')
    if (host === undefined) throw new Error(noGuests(spec))
    return await this.#vmProvisioner.launcherOf(host, spec, { isShell: true, signal })
  }

  /** Releases the VM files. No build or test boot may be running. */
  async [Symbol.asyncDispose](): Promise<void> {
    for (const system of this.#hosts.keys()) this.#forget(system)
    await this.#vmProvisioner[Symbol.asyncDispose]()
  }

  #forget(system: string): void {
    this.#hosts.get(system)?.ownKernel?.held[Symbol.dispose]()
    this.#hosts.delete(system)
  }
}

const noGuests = ({ guest }: BuildSpec): string =>
  `this node runs no virtual machines of ${guest?.system}`
