/**
 * Whether a cached result is still what a worker would build. A build without an image can read all of its host's /usr,
 * so its result is labelled with a digest of those files, and is a cache hit only while some worker reports that digest.
 *
 * The digest is no part of the userland that a request is bound to: machines with the same compilers and declared tools
 * build one request together, whatever else they have installed.
 *
 * Likewise, a result from a virtual machine with a worker's own kernel is a cache hit only while some worker has that kernel.
 */
import { actionDigest, makeAction } from '../../wire/jobs/action.ts'
import type { ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import { fingerprintOfUserland } from '../match/userlands.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** Whether a cached result is valid. `scanning`, `returning`: unknown until a worker scans its files or reconnects. */
export type FreshnessVerdict = 'fresh' | 'stale' | 'scanning' | 'returning'

interface Workers {
  readonly digests: ReadonlySet<Digest>
  /** VM kernels of all workers, including offline ones. */
  readonly kernels: ReadonlySet<Digest>
  readonly isScanning: boolean
  /** Whether there is no worker, or one reports no digest of its host's files, so results without one may be valid. */
  readonly isPartial: boolean
  /** Whether no worker is connected, and some offline workers have not reported since this node started. */
  readonly isUnknown: boolean
  /** Whether this node has just restarted, and some workers have not reconnected yet. */
  readonly isReturning: boolean
}

export class CacheFreshnessChecker {
  readonly #context: SchedulerContext
  #known: { readonly version: number; readonly workers: Workers } | undefined

  constructor(context: SchedulerContext) {
    this.#context = context
  }

  /** Increases whenever a cached result's freshness may have changed. */
  get version(): number {
    const { marks, hasJustRestarted } = this.#context
    return marks.fleetVersion + marks.hostFilesVersion + (hasJustRestarted ? 0 : 1)
  }

  /** Changes whenever a cached result may have become invalid, which makes other nodes drop their copies. */
  get stamp(): Digest {
    const { state, marks } = this.#context
    return sha256(
      [state.epoch, marks.replacedCount, state.nodeFacts.revoked.size, this.#hosts()].join(),
    )
  }

  /** Digests of the workers' host files, for other nodes to validate cached results; null until reported. */
  get hosts(): string[] | null {
    return this.#workers().isUnknown ? null : this.#hosts()
  }

  #hosts(): string[] {
    const { nodes } = this.#context
    const bases = [...nodes.values()].flatMap(({ environments }) =>
      environments.map(({ base }) => base),
    )
    const { digests, kernels } = this.#workers()
    return [...new Set([...bases, ...digests, ...kernels])].toSorted()
  }

  /** Whether some worker has the VM kernel that built the result. Only the action digest identifies the kernel. */
  hasKernelOf(resolved: ResolvedDerivation, { action, builder, userland }: ActionResult): boolean {
    if (resolved.vm === undefined || resolved.vm.kernel !== undefined) return true
    const { system } = builder
    const fingerprint = fingerprintOfUserland(system, userland)
    const digestWith = (kernel: Digest): Digest =>
      actionDigest(makeAction(resolved, { system, vm: { kernel } }, fingerprint))
    return this.#workers()
      .kernels.values()
      .some((kernel) => digestWith(kernel) === action)
  }

  /** Whether the cached result is still valid. Unlike `judge`, decides at once, for callers that cannot wait. */
  isFresh(result: ActionResult): boolean {
    const verdict = this.judge(result)
    return verdict === 'fresh' || (verdict === 'returning' && this.#workers().isUnknown)
  }

  judge({ userland, hostFiles, builder, endedAtWallMs, usage }: ActionResult): FreshnessVerdict {
    if (userland === null) return 'fresh'
    const workers = this.#workers()
    if (hostFiles !== undefined && workers.digests.has(hostFiles)) return 'fresh'
    const node = this.#context.nodes.get(builder.peerId)
    const own = node?.connected === true ? node.hostFiles : undefined
    if (own?.sinceWallMs !== undefined) {
      // A result has no digest of the host's files if built by an older version, or before the worker first scanned them.
      const isUnchanged = own.sinceWallMs < endedAtWallMs - usage.wallMs
      return hostFiles === undefined && isUnchanged ? 'fresh' : 'stale'
    }
    // A relay that also builds reports the host files of its whole subtree.
    const isUnreported = own === undefined || own.isPartial === true
    if (hostFiles === undefined && isUnreported && workers.isPartial) return 'fresh'
    if (workers.isScanning) return 'scanning'
    if (workers.isReturning) return 'returning'
    return workers.isUnknown ? 'fresh' : 'stale'
  }

  #workers(): Workers {
    const { version } = this
    if (this.#known?.version !== version) this.#known = { version, workers: this.#survey() }
    return this.#known.workers
  }

  /** Summarizes the connected workers' host files or, if none is connected, the offline workers' last reports. */
  #survey(): Workers {
    const all = [...this.#context.nodes.values()].filter((node) => node.environments.length > 0)
    const connected = all.filter((node) => node.connected)
    const counted = connected.length > 0 ? connected : all
    const isSilent = ({ hostFiles }: NodeEntry): boolean => hostFiles === undefined
    const isUnknown = connected.length === 0 && (all.length === 0 || all.some(isSilent))
    return {
      digests: new Set(counted.flatMap(({ hostFiles }) => hostFiles?.digests ?? [])),
      kernels: new Set(
        all.flatMap(({ environments }) => environments.flatMap(({ vm }) => vm?.kernel ?? [])),
      ),
      isScanning: connected.some(({ hostFiles }) => hostFiles?.isScanning === true),
      isPartial:
        isUnknown || counted.some((node) => isSilent(node) || node.hostFiles?.isPartial === true),
      isUnknown,
      isReturning:
        this.#context.hasJustRestarted && all.some((node) => !node.connected && isSilent(node)),
    }
  }
}
