/** API views of node status: running jobs, drains and quarantines. */
import type { DrainView, NodeView } from '../../wire/api/api.ts'
import type { EventTime } from '../state/events.ts'
import { isAttemptLive, type Attempt } from '../state/model.ts'
import type { NodeEntry } from '../state/node-entry.ts'
import type { ActiveDrain } from '../nodes/drains.ts'
import type { ReadonlyScheduler } from './readonly-scheduler.ts'
import { isoTimestamp, nodeCpuOverrideView } from './cpu-override-view.ts'
import { isSelected, tryParseSelector } from '../match/selector.ts'

/** Maximum number of attempts listed per node. */
const RUNNING_NAMED_MAX = 20
/** Maximum number of nodes listed per selector. */
const NODES_NAMED_MAX = 1_000

export type NodeStatusView = Pick<
  NodeView,
  'speed' | 'running' | 'lentCpus' | 'drain' | 'quarantine' | 'slots'
>

export function nodeStatusView(
  scheduler: ReadonlyScheduler,
  node: NodeEntry,
  eventTime: EventTime,
): NodeStatusView {
  const drain = scheduler.drains.of(node)
  const quarantined = scheduler.quarantine.of(node)
  const slots = scheduler.cpuOverrides.of(node)
  return {
    speed: node.speed,
    running: runningCountOf(node),
    ...lentCpusView(scheduler, node),
    ...(slots === undefined ? {} : { slots: nodeCpuOverrideView(slots, eventTime) }),
    ...(drain === undefined
      ? {}
      : {
          drain: {
            by: drain.by,
            reason: drain.reason,
            at: isoTimestamp(drain.atWall),
            deadline: deadlineOf(drain, eventTime),
          },
        }),
    ...(quarantined === undefined
      ? {}
      : {
          quarantine: {
            reason: quarantined.reason,
            until: isoTimestamp(
              eventTime.wallMs + Math.max(0, quarantined.untilMs - eventTime.nowMs),
            ),
          },
        }),
  }
}

export function lentCpusView(
  scheduler: ReadonlyScheduler,
  node: NodeEntry,
): Pick<NodeView, 'lentCpus'> {
  const lentCpus = scheduler.lentCpusOf(node)
  return lentCpus === 0 ? {} : { lentCpus }
}

export function drainView(
  scheduler: ReadonlyScheduler,
  drain: ActiveDrain,
  eventTime: EventTime,
): DrainView {
  return {
    id: drain.id,
    selector: drain.selector,
    reason: drain.reason,
    by: drain.by,
    at: isoTimestamp(drain.atWall),
    deadline: deadlineOf(drain, eventTime),
    nodes: nodesSelected(scheduler, drain.selector).map((node) => {
      const running = runningOn(node)
      return {
        name: node.record.name,
        peerId: node.peerId,
        state: node.state,
        running: running.slice(0, RUNNING_NAMED_MAX).map((attempt) => ({
          ...jobOf(attempt),
          forMs: Math.max(0, eventTime.wallMs - attempt.startedAtWall),
        })),
        runningCount: runningCountOf(node) + silentSlotCountOf(node),
      }
    }),
  }
}

/** Returns up to NODES_NAMED_MAX directly attached nodes that match the selector. */
export function nodesSelected({ nodes }: ReadonlyScheduler, selector: string): NodeEntry[] {
  const terms = tryParseSelector(selector)
  if (terms === undefined) return []
  return [...nodes.values()]
    .filter((node) => node.bundle === undefined && isSelected(terms, node))
    .slice(0, NODES_NAMED_MAX)
}

/** Returns the node's live attempts, oldest first. */
function runningOn(node: NodeEntry): Attempt[] {
  return [...node.attempts]
    .flatMap((attempt) => [...(attempt.job.slot?.running ?? [attempt])])
    .filter(isAttemptLive)
    .toSorted((a, b) => a.startedAtWall - b.startedAtWall)
}

/** Counts the attempts running on the node, including those relayed for this scheduler's parent. */
export function runningCountOf(node: NodeEntry): number {
  let count = 0
  for (const attempt of node.attempts)
    if (isAttemptLive(attempt)) count += attempt.job.slot?.running.size ?? 1
  for (const { finished } of node.relayed.values()) if (finished === undefined) count += 1
  return count
}

/** Counts slots with no reported job. Each may have started one since its worker's last report. */
const silentSlotCountOf = ({ attempts }: NodeEntry): number =>
  [...attempts].filter((one) => isAttemptLive(one) && one.job.slot?.running.size === 0).length

function jobOf({ job }: Attempt): { job: string; name: string } {
  for (const step of [...job.waiters, ...job.shownBy])
    return { job: step.id, name: step.derivation.name }
  return { job: job.id, name: '' }
}

function deadlineOf({ endMs }: ActiveDrain, eventTime: EventTime): string | null {
  return Number.isFinite(endMs) ? isoTimestamp(eventTime.wallMs + (endMs - eventTime.nowMs)) : null
}
