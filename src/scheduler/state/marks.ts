/**
 * Dirty sets for the current event. A component marks the objects that it changes; other components process the marks
 * and update their indexes before any lease is granted.
 */
import { DirtyQueue } from './dirty-queue.ts'
import type { Attempt, Job, Request, Step } from './model.ts'
import type { NodeEntry } from './node-entry.ts'

export class DirtyMarks {
  /** Nodes whose state must be recomputed because their report, overrides or attempts changed. */
  readonly standing = new DirtyQueue<NodeEntry>()
  /** Nodes whose free capacity, environments or speed may have changed. */
  readonly room = new DirtyQueue<NodeEntry>()
  /** Nodes whose CPUs must be redistributed among their attempts. */
  readonly holders = new DirtyQueue<NodeEntry>()
  /** Drained nodes whose jobs must be preempted. */
  readonly drained = new Set<NodeEntry>()
  /** Jobs whose waiters, requirement, attempts or votes have changed. */
  readonly jobs = new DirtyQueue<Job>()
  /** Jobs whose fair-share CPU charge must be recomputed. */
  readonly charges = new DirtyQueue<Job>()
  /** Changed jobs that need verification by several nodes. */
  readonly compared = new Set<Job>()
  /** Attempts whose workers have reported that they want lenders. */
  readonly borrowers = new DirtyQueue<Attempt>()
  /** Requests that may have finished. */
  readonly requests = new DirtyQueue<Request>()
  /** Steps with dependents that have started, or whose outputs are ready. */
  readonly progressed = new Set<Step>()
  /** Incremented when the set of jobs that some node can run changes. */
  fleetVersion = 0
  /** Incremented when a node reports changed host files or environments, which include its kernels. */
  hostFilesVersion = 0
  /** Number of cached results that users have replaced since this node started. */
  replacedCount = 0

  /** Marks a node as dirty after its attempts or resources have changed. */
  node(node: NodeEntry): void {
    this.standing.add(node)
    this.room.add(node)
    this.holders.add(node)
  }

  progress(step: Step): void {
    if (step.dependents.length > 0) this.progressed.add(step)
  }

  job(job: Job): void {
    this.jobs.add(job)
    this.charges.add(job)
    if (job.votesWanted > 1) this.compared.add(job)
  }
}
