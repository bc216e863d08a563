/** How long the waiting jobs of each kind are expected to wait, and with which further machines they would wait less. */
import type { Ends } from '../nodes/ends.ts'
import type { Queues } from '../queue/queue.ts'
import type { Ledger } from '../state/ledger.ts'
import type { WaitClass } from '../../wire/api/api.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ClassViews } from './class-view.ts'
import type { Order } from './order.ts'
import type { Reasons } from './reason.ts'
import { startOf } from './start.ts'

/** Jobs that wait for other reasons start no sooner with more machines. */
const FOR_ROOM: ReadonlySet<WaitClass | undefined> = new Set<WaitClass>([
  'busy',
  'power',
  'share',
  'faster',
  'reserved',
  'away',
  'unsatisfiable',
])

/** A node that will be there. */
export interface Coming {
  readonly node: NodeEntry
  readonly inMs: number
}

export interface Pressure {
  /** The last job of its kind, by the name of its derivation. */
  readonly name: string
  readonly count: number
  /** How long the last one has waited. */
  readonly waitedMs: number
  /** Processors that all of them need. */
  readonly cpus: number
  /** Nodes that could build such jobs, whether they are there or not. */
  readonly possible: readonly NodeEntry[]
  readonly hasPresent: boolean
  /** Until the last of them starts, with these machines besides; undefined where too little was learnt. */
  startMs(coming: readonly Coming[]): number | undefined
}

interface Parts {
  readonly queues: Queues
  readonly order: Order
  readonly reasons: Reasons
  readonly views: ClassViews
  readonly ends: Ends
}

/** The kinds of jobs that wait for nodes. O(n log n) in the waiting jobs, and as much for each call of `startMs`. */
export function pressuresOf(ledger: Ledger, parts: Parts, nowMs: number): Pressure[] {
  const { queues, order, reasons, views, ends } = parts
  const found: Pressure[] = []
  for (const home of queues.all) {
    const last = order.lastOf(home)
    const [step] = last?.job.waiters ?? []
    if (last === undefined || step === undefined) continue
    if (!FOR_ROOM.has(reasons.of(step, nowMs)?.class)) continue
    const { requirement } = home
    const { possible, present } = views.of(requirement)
    found.push({
      name: step.derivation.name,
      count: last.count,
      waitedMs: Math.max(0, nowMs - last.job.waitingSinceMs),
      cpus: last.count * requirement.cpusMin,
      possible,
      hasPresent: present.length > 0,
      startMs: (coming) => {
        const question = { job: last.job, requirement, present, coming, nowMs }
        return startOf({ ledger, ends, order }, question).inMs
      },
    })
  }
  return found
}
