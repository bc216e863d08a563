/**
 * Whether a cached result is still what a worker would build. A build without an image can read all of its host's /usr,
 * so its result is labelled with a digest of those files, and is a cache hit only while some worker reports that digest.
 *
 * The digest is no part of the userland that a request is bound to: machines with the same compilers and declared tools
 * build one request together, whatever else they have installed.
 *
 * Likewise, a result from a virtual machine with a worker's own kernel is a cache hit only while some worker has that kernel,
 * and a result from an image only while a worker that could run the job has that revision of the sandbox.
 */
import { actionDigest, makeAction } from '../../wire/jobs/action.ts'
import type { Environment } from '../../wire/jobs/environment.ts'
import type { ResolvedDerivation } from '../../wire/jobs/derivation.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { ActionResult } from '../../wire/jobs/result.ts'
import { fingerprintOfUserland } from '../match/userlands.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import {
  exactSandboxFeatures,
  sandboxRevisionOf,
  dependsOnSandbox,
  IMAGE_SANDBOX_REVISION,
  type SandboxRevision,
} from '../../wire/jobs/sandbox-revision.ts'
import { isGuardFeature } from '../../wire/jobs/field-guards.ts'
import { hasFeature } from '../match/isolation.ts'
import { ANY_MACHINE } from '../match/job-places.ts'

/** Whether a cached result is valid. `scanning`, `returning`: unknown until a worker scans its files or reconnects. */
export type FreshnessVerdict = 'fresh' | 'stale' | 'scanning' | 'returning'

interface JudgedBuild extends Pick<ActionResult, 'userland' | 'hostFiles' | 'endedAtWallMs'> {
  readonly builder: { readonly peerId: string }
  readonly usage: { readonly wallMs: number }
}

interface Workers {
  readonly digests: ReadonlySet<Digest>
  /** VM kernels of all workers, including offline ones. */
  readonly kernels: ReadonlySet<Digest>
  /** The distinct image environments of the connected workers, and of the others. */
  readonly images: readonly Environment[]
  readonly offlineImages: readonly Environment[]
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

  /** The workers' host files, kernels and sandboxes, for other nodes to validate cached results; null until reported. */
  get hosts(): string[] | null {
    return this.#workers().isUnknown ? null : this.#hosts()
  }

  #hosts(): string[] {
    const { nodes } = this.#context
    const bases = [...nodes.values()].flatMap(({ environments }) =>
      environments.map(({ base }) => base),
    )
    const { digests, kernels, images, offlineImages } = this.#workers()
    const sandboxes = (images.length > 0 ? images : offlineImages).flatMap((one) =>
      exactSandboxFeatures(sandboxRevisionOf(one)),
    )
    return [...new Set([...bases, ...digests, ...kernels, ...sandboxes])].toSorted()
  }

  /**
   * Whether workers have the VM kernel and the sandbox that built the result, which only its action digest identifies.
   * `features` are those that the job needs.
   */
  hasEnvironmentOf(
    resolved: ResolvedDerivation,
    features: readonly string[],
    { action, builder, userland }: ActionResult,
  ): boolean {
    const { system, isolation } = builder
    const hasOwnKernel = resolved.vm !== undefined && resolved.vm.kernel === undefined
    const hasSandbox = isolation === 'image' && dependsOnSandbox(resolved)
    if (!hasOwnKernel && !hasSandbox) return true
    const fingerprint = fingerprintOfUserland(system, userland)
    const machines = new Set([
      ANY_MACHINE,
      ...resolved.variants.flatMap(({ machine }) => machine ?? []),
    ])
    for (const sandbox of hasSandbox ? this.sandboxesFor(resolved, features, system) : [undefined])
      for (const kernel of hasOwnKernel ? this.#workers().kernels : [undefined])
        for (const machine of machines) {
          const place = { system, machine, vm: { kernel } }
          if (actionDigest(makeAction(resolved, place, fingerprint, sandbox)) === action)
            return true
        }
    return false
  }

  /** Returns the revisions of the connected workers that could run a job in an image; without any, the expected ones. */
  sandboxesFor(
    { vm, extensions: required }: ResolvedDerivation,
    features: readonly string[],
    system: string,
  ): ReadonlySet<SandboxRevision> {
    const job = { vm, extensions: { required } }
    const matches = (one: Environment): boolean =>
      one.system === system &&
      (one.vm === undefined) === (vm === undefined) &&
      features.every((name) => isGuardFeature(job, name) || hasFeature(one, name))
    const { images, offlineImages } = this.#workers()
    const connected = images.filter(matches).map(sandboxRevisionOf)
    if (connected.length > 0) return new Set(connected)
    // An older root has stored its workers without revisions.
    const known = offlineImages.filter(matches).flatMap((one) => sandboxRevisionOf(one) ?? [])
    return new Set(known.length > 0 ? known : [IMAGE_SANDBOX_REVISION])
  }

  /** Whether the cached result is still valid. Unlike `judge`, decides at once, for callers that cannot wait. */
  isFresh(result: ActionResult): boolean {
    const verdict = this.judge(result)
    return verdict === 'fresh' || (verdict === 'returning' && this.#workers().isUnknown)
  }

  judge({ userland, hostFiles, builder, endedAtWallMs, usage }: JudgedBuild): FreshnessVerdict {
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
      images: distinctImagesOf(connected),
      offlineImages: distinctImagesOf(all.filter((node) => !node.connected)),
      isScanning: connected.some(({ hostFiles }) => hostFiles?.isScanning === true),
      isPartial:
        isUnknown || counted.some((node) => isSilent(node) || node.hostFiles?.isPartial === true),
      isUnknown,
      isReturning:
        this.#context.hasJustRestarted && all.some((node) => !node.connected && isSilent(node)),
    }
  }
}

function distinctImagesOf(nodes: readonly NodeEntry[]): Environment[] {
  const distinct = new Map<string, Environment>()
  for (const { environments } of nodes)
    for (const one of environments)
      if (one.isolation === 'image')
        distinct.set([one.system, one.machine, one.vm?.isAccelerated, ...one.features].join(), one)
  return [...distinct.values()]
}
