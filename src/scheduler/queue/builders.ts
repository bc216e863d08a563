/**
 * Checks that enough distinct nodes exist to build a job, including its verification builds.
 *
 * Two nodes on one machine share a kernel and files, and may agree where two machines would not. Verification therefore
 * uses them only if no other machine matches.
 */
import type { Userland } from '../../wire/jobs/environment.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodePlacementIndex } from '../nodes/node-placement-index.ts'
import { environmentFitOf } from '../match/match.ts'
import { NO_PEER_IDS, type Job, type Step, type WaitReason } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { IndexedNode } from '../nodes/kinds.ts'
import { votesWantedBy, buildersOf, involvedIn } from '../state/verification-history.ts'
import type { Requirement } from '../state/requirement.ts'
import { mayHaveUserland, isWorthWaitingFor } from '../match/userlands.ts'
import { requirementOf, withSandbox } from '../match/requirements.ts'
import {
  sandboxRevisionOf,
  dependsOnSandbox,
  IMAGE_SANDBOX_REVISION,
  type SandboxRevision,
} from '../../wire/jobs/sandbox-revision.ts'

const NAMES_SHOWN_MAX = 5

export class BuilderAvailability {
  readonly #context: SchedulerContext
  readonly #placementIndex: NodePlacementIndex

  constructor(context: SchedulerContext, placementIndex: NodePlacementIndex) {
    this.#context = context
    this.#placementIndex = placementIndex
  }

  /** Whether enough nodes match for the number of builds that `waiters` require. `job` is their current job. */
  areEnough(
    waiters: readonly Step[],
    job: Job | undefined,
    requirement = requirementOf(waiters),
  ): boolean {
    let wanted = 1
    for (const step of waiters) wanted = Math.max(wanted, votesWantedBy(step))
    if (wanted === 1) return this.mayEverRun(requirement)
    if (job === undefined) return this.#areThere(waiters, wanted, () => true)
    const involved = involvedIn(job)
    const missing = wanted - buildersOf(job).size
    return this.#areThere(waiters, missing, ({ node }) => !involved.has(node.peerId))
  }

  /** Keeps the first build of a verification from an older sandbox that too few workers have, since no more will come. */
  withVerifiableSandbox({ votesWanted, resolved }: Job, requirement: Requirement): Requirement {
    if (votesWanted <= 1 || requirement.places.length === 0 || !dependsOnSandbox(resolved))
      return requirement
    this.#placementIndex.catchUp()
    const countOf = (revision: number): number =>
      this.#placementIndex.somePossible(withSandbox(requirement, revision), votesWanted).length
    const older = Array.from({ length: IMAGE_SANDBOX_REVISION - 1 }, (_, at) => countOf(at + 1))
    const isScarce = older.some((count) => count > 0 && count < votesWanted)
    return isScarce && countOf(IMAGE_SANDBOX_REVISION) > 0
      ? withSandbox(requirement, IMAGE_SANDBOX_REVISION)
      : requirement
  }

  /** Whether any known machine, online or not, could satisfy the requirement. */
  mayEverRun(requirement: Requirement): boolean {
    return this.#placementIndex.isLikely(requirement) || this.#mayComeBack(requirement)
  }

  /**
   * Whether an offline machine in a subtree is worth waiting for. It must have reported the required programs, and its
   * relay must be connected, since only the relay expires offline machines.
   */
  isAwaited(requirement: Requirement): boolean {
    return this.#mayComeBack(
      requirement,
      (lost) => lost.connected && isWorthWaitingFor({ ...lost, connected: false }, requirement),
    )
  }

  /** Whether an offline machine below a relay matches. `accepts` can filter each machine's environment. */
  #mayComeBack(requirement: Requirement, accepts = (_lost: NodeEntry) => true): boolean {
    const { cpusMin, memoryBytes, diskBytes } = requirement
    for (const node of this.#context.nodes.values()) {
      const { environments = [], capacity } = node.away ?? {}
      if (capacity === undefined || capacity.cpus < cpusMin) continue
      if (capacity.memoryBytes < memoryBytes || capacity.diskBytes < diskBytes) continue
      for (const environment of environments) {
        const lost = { ...node, environments: [environment] }
        if (environmentFitOf(requirement, lost).isPossible && accepts(lost)) return true
      }
    }
    return false
  }

  /** Whether `count` nodes that have not built the job yet could build it with the same userland and sandbox. */
  couldAdd(
    waiters: readonly Step[],
    count: number,
    made: {
      readonly system: string
      /** The userland of the earlier builds; null for an image build, which does not depend on the node's userland. */
      readonly userland: Userland | null
      readonly sandbox: SandboxRevision
      readonly builders: ReadonlySet<string>
    },
  ): boolean {
    return this.#areThere(
      waiters,
      count,
      ({ node }) =>
        !made.builders.has(node.peerId) &&
        (made.sandbox === undefined ||
          node.environments.some((one) => sandboxRevisionOf(one) === made.sandbox)) &&
        (made.userland === null || mayHaveUserland(node, made.system, made.userland)),
    )
  }

  #areThere(
    waiters: readonly Step[],
    count: number,
    accepts: (indexedNode: IndexedNode) => boolean,
  ): boolean {
    if (count <= 0) return true
    const placementIndex = this.#placementIndex
    placementIndex.catchUp()
    const found = placementIndex.somePossible(
      requirementOf(waiters),
      count,
      (indexedNode) => indexedNode.node.bundle !== undefined || accepts(indexedNode),
    )
    // Assume that a relay has enough machines below it.
    return found.length >= count || found.some(({ node }) => node.bundle !== undefined)
  }

  /** Returns the nodes to use only as a last resort: those where the job failed, or on the same machine as a builder. */
  avoidedBy(job: Job): ReadonlySet<string> {
    if (job.votesWanted <= 1) return job.avoid.size === 0 ? NO_PEER_IDS : new Set(job.avoid)
    const avoided = new Set(job.avoid)
    const machines = this.#machinesOf(job)
    if (machines.size > 0)
      for (const { peerId, record } of this.#context.nodes.values())
        if (record.loopback !== undefined && machines.has(record.loopback)) avoided.add(peerId)
    return avoided
  }

  #machinesOf(job: Job): ReadonlySet<string> {
    const machines = new Set<string>()
    for (const builder of involvedIn(job)) {
      const machine = this.#context.recordOf(builder)?.loopback
      if (machine !== undefined) machines.add(machine)
    }
    return machines
  }

  /** Whether the node runs on the same machine as `peerId`. */
  areNear(peerId: string, { record: { loopback } }: NodeEntry): boolean {
    return loopback !== undefined && this.#context.recordOf(peerId)?.loopback === loopback
  }

  /** Returns a wait reason if there are too few nodes to verify the job. */
  reasonOf(job: Job): WaitReason | undefined {
    if (job.votesWanted <= 1 || job.waiters.size === 0) return undefined
    const waiters = [...job.waiters]
    if (this.areEnough(waiters, job)) return undefined
    const placementIndex = this.#placementIndex
    const matching = placementIndex.somePossible(requirementOf(waiters), job.votesWanted)
    // If no node matches at all, `mesh why` reports that instead of a lack of nodes for verification.
    if (matching.length === 0) return undefined
    const built = job.votes.map(({ node }) => node.name)
    const who =
      built.length === 0 ? '' : `, ${listed(built)} ${built.length === 1 ? 'has' : 'have'}`
    const names = matching.map(({ node }) => node.record.name)
    return {
      class: 'votes',
      text: `verify = ${job.votesWanted}: ${job.votesWanted} different nodes are to build it${who}; of all that are known only ${listed(names)} can`,
    }
  }
}

function listed(names: readonly string[]): string {
  const shown = names.slice(0, NAMES_SHOWN_MAX).join(', ')
  const hidden = names.length - NAMES_SHOWN_MAX
  return hidden > 0 ? `${shown} and ${hidden} more` : shown
}
