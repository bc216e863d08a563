/**
 * What an event has touched. The part that changes something marks it. `plan/settling.ts`, and parts that keep an
 * index, take the marks and look at what they name before anything is granted.
 */
import { Marked } from './marked.ts'
import type { Job, Request } from './model.ts'
import type { NodeEntry } from './node-entry.ts'

export class Marks {
  /** Nodes whose state is to be judged: their report, the orders for them or their attempts have changed. */
  readonly standing = new Marked<NodeEntry>()
  /** Nodes whose free room, environments or speed may have changed. */
  readonly room = new Marked<NodeEntry>()
  /** Nodes whose processors are to be divided anew among what runs there. */
  readonly holders = new Marked<NodeEntry>()
  /** Drained nodes whose jobs are taken back. */
  readonly drained = new Set<NodeEntry>()
  /** Jobs whose waiters, requirement, attempts or votes have changed. */
  readonly jobs = new Marked<Job>()
  /** Jobs whose processors are to be charged anew to the users who wait for them. */
  readonly charges = new Marked<Job>()
  /** Marked jobs that several nodes are to build. */
  readonly compared = new Set<Job>()
  /** Requests that may have come to their end. */
  readonly requests = new Marked<Request>()
  /** Grows when a node comes to run, or no longer runs, jobs that it could not, or could, run before. */
  fleetVersion = 0
  /** Grows when a node reports another state of its files, or other environments, which have its kernels. */
  hostFilesVersion = 0
  /** Cached results that a user has had replaced since this node started. */
  replacedCount = 0

  /** The attempts or the resources of the node have changed. */
  node(node: NodeEntry): void {
    this.standing.add(node)
    this.room.add(node)
    this.holders.add(node)
  }

  job(job: Job): void {
    this.jobs.add(job)
    this.charges.add(job)
    if (job.votesWanted > 1) this.compared.add(job)
  }
}
