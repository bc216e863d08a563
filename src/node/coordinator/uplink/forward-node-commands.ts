/**
 * Forwards to the parent the node commands that were given here while it was unreachable: drains, CPU overrides, and
 * their removal. So the latest command applies in the whole mesh, and can be undone in the same place as all others.
 */
import type { Logger } from 'pino'
import { remainingMsOf } from '../../../scheduler/nodes/node-overrides.ts'
import type { DrainRequest, UndrainRequest } from '../../../wire/api/api.ts'
import type { NodeCpuOverrideRequest } from '../../../wire/machines/cpu-overrides.ts'
import type { ApiResponse } from '../../../wire/work/work-messages.ts'
import type { SchedulerDriver } from '../driver/driver.ts'
import { pathOf } from '../../../wire/routes/route-path.ts'

interface Word {
  readonly of: 'drains' | 'slots'
  readonly path: string
  readonly order: DrainRequest | UndrainRequest | NodeCpuOverrideRequest
}

/** Forwards the local commands. Drops those that the parent rejects, and keeps unanswered ones for the next link. */
export async function forwardNodeCommands({
  driver,
  log,
  ask,
}: {
  readonly driver: Pick<SchedulerDriver, 'scheduler' | 'moment' | 'applyDurably'>
  readonly log: Logger
  readonly ask: (path: string, body: string) => Promise<ApiResponse>
}): Promise<void> {
  const { drains, cpuOverrides } = driver.scheduler
  const { nowMs } = driver.moment()
  const yieldTo = (of: Word['of'], selector: string): Promise<void> =>
    driver.applyDurably({ type: 'lever', lever: { kind: 'yield', of, selector }, by: 'the parent' })
  /** Returns whether the parent accepted the command, or undefined after a transient error. */
  const isTaken = async ({ path, order }: Word): Promise<boolean | undefined> => {
    const { status, body } = await ask(path, JSON.stringify(order))
    if (status >= 500 || status === 429) return undefined
    if (status !== 200) log.warn({ path, order, answer: body }, 'the parent refused an order')
    return status === 200
  }

  const [drained, slotted] = [drains.unknownAbove(), cpuOverrides.unknownAbove()]
  for (const { selector } of drained.outdated) await yieldTo('drains', selector)
  for (const { selector } of slotted.outdated) await yieldTo('slots', selector)
  const ended: Word[] = [
    ...drained.ended.map(({ selector }) => ({
      of: 'drains' as const,
      path: pathOf('POST /api/nodes/undrain'),
      order: { selector },
    })),
    ...slotted.ended.map(({ selector }) => ({
      of: 'slots' as const,
      path: pathOf('POST /api/nodes/slots'),
      order: { selector, cpus: null, forMs: null, reason: '' },
    })),
  ]
  // If the parent accepts the end of a drain or CPU override, its next desired state clears the local copy.
  for (const word of ended)
    if ((await isTaken(word)) === false) await yieldTo(word.of, word.order.selector)
  const given: Word[] = [
    ...drained.given.map((order) => ({
      of: 'drains' as const,
      path: pathOf('POST /api/nodes/drain'),
      order: {
        selector: order.selector,
        reason: order.reason,
        deadlineMs: remainingMsOf(order, nowMs),
      },
    })),
    ...slotted.given.map((order) => {
      const { selector, cpus, reason } = order
      const leftMs = remainingMsOf(order, nowMs)
      const forMs = leftMs === null ? null : Math.max(1, leftMs)
      return {
        of: 'slots' as const,
        path: pathOf('POST /api/nodes/slots'),
        order: { selector, cpus, reason, forMs },
      }
    }),
  ]
  for (const word of given)
    if ((await isTaken(word)) !== undefined) await yieldTo(word.of, word.order.selector)
}
