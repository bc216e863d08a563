/** Grants leases: creates and journals an attempt of a job on a chosen node. */
import { derivedId } from '../../base/random.ts'
import { toEncodedAction, makeAction } from '../../wire/jobs/action.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Environment, Userland } from '../../wire/jobs/environment.ts'
import type { JournalRecord } from '../../wire/work/journal-records.ts'
import { LEASE_MS, LEASE_SLACK_MS } from '../../wire/work/work-messages.ts'
import type { SchedulerContext } from '../state/scheduler-context.ts'
import type { NodeResourceTracker } from '../nodes/node-resource-tracker.ts'
import { isEmulated, nativeSystemOf } from '../match/isolation.ts'
import { environmentFor, capacityForWaitingJobs } from '../match/match.ts'
import type { Job } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { Requirement } from '../state/requirement.ts'
import { bindUserland } from './bind.ts'
import { actionFingerprintOf, userlandOfJob } from '../match/userlands.ts'
import { sandboxRevisionOf, type SandboxRevision } from '../../wire/jobs/sandbox-revision.ts'

/** The userland and the fingerprint that all jobs of a class have in one environment. */
interface Setting {
  readonly requirement: Requirement
  readonly environment: Environment
  readonly userland: Userland | null
  readonly fingerprint: Digest
  readonly sandbox: SandboxRevision
}

export class LeaseGranter {
  readonly #context: SchedulerContext
  readonly #resourceTracker: NodeResourceTracker
  /** Userland and fingerprint of the last grant; cached because a node often gets several jobs of one class. */
  #setting: Setting | undefined

  constructor(context: SchedulerContext, resourceTracker: NodeResourceTracker) {
    this.#context = context
    this.#resourceTracker = resourceTracker
  }

  /** Starts a new attempt of the job on the node. The job must not be queued, and must fit the node. */
  grant(
    job: Job,
    node: NodeEntry,
    requirement: Requirement,
    environment: Environment | undefined = environmentFor(requirement, node),
  ): void {
    if (environment === undefined) return
    const { userland, fingerprint, sandbox } = this.#settingOf(requirement, environment)
    const action = toEncodedAction(makeAction(job.resolved, environment, fingerprint, sandbox))
    // A subtree's free CPUs are unknown here, so the relay chooses the actual count.
    const freeCpus =
      node.bundle === undefined ? capacityForWaitingJobs(node).cpus : requirement.cpusMax
    const cpus = Math.max(requirement.cpusMin, Math.min(requirement.cpusMax, freeCpus))
    const n = job.attempts.length + 1
    const fact: Extract<JournalRecord, { type: 'granted' }> = {
      type: 'granted',
      job: job.id,
      attempt: derivedId(
        'a',
        `${job.id}/${n}/${this.#context.state.epoch}/${this.#context.eventTime.wallMs}`,
        16,
      ),
      node: { peerId: node.peerId, name: node.record.name },
      boot: node.boot,
      system: environment.system,
      isolation: environment.isolation,
      label: environment.label,
      action: sha256(action.actionBytes),
      userland,
      cpus,
      memoryBytes: requirement.memoryBytes,
      diskBytes: requirement.diskBytes,
      atWall: this.#context.eventTime.wallMs,
    }
    if (environment.machine !== undefined || isEmulated(environment))
      fact.machine = nativeSystemOf(environment)
    const kernel = action.action.vm?.ownKernel
    if (kernel !== undefined) fact.kernel = kernel
    if (job.slot !== undefined) fact.slotFor = job.slot.like.id
    this.#context.fact(fact)
    const attempt = job.attempts.at(-1)
    if (attempt === undefined) return
    attempt.leaseUntilMs = this.#context.eventTime.nowMs + LEASE_MS + LEASE_SLACK_MS
    attempt.waitedIn = requirement
    attempt.unsent = action
    if (requirement.isFetch)
      attempt.urls = [...job.waiters].flatMap(({ derivation }) => derivation.fetch?.urls ?? [])
    this.#resourceTracker.reserve(node, attempt)
    bindUserland(this.#context, job.waiters, environment.system, userland)
    for (const step of job.waiters) this.#context.marks.progress(step)
    // Steps waiting for other jobs with the same key may be able to share this attempt.
    for (const other of this.#context.state.openJobs.get(job.key) ?? [])
      this.#context.marks.jobs.add(other)
    this.#context.tell(node)
  }

  #settingOf(requirement: Requirement, environment: Environment): Setting {
    if (this.#setting?.requirement !== requirement || this.#setting.environment !== environment) {
      const userland = userlandOfJob(requirement, environment)
      const fingerprint = actionFingerprintOf(requirement.isFetch, environment, requirement.tools)
      this.#setting = {
        requirement,
        environment,
        userland,
        fingerprint,
        sandbox: sandboxRevisionOf(environment),
      }
    }
    return this.#setting
  }
}
