/** The lines of `mesh status` about workers whose machines cannot run all kinds of builds. */
import { formatTruncatedList } from '../../base/units.ts'
import { BUILDS_PROPERTY } from '../../wire/machines/machine-fact.ts'
import type { ReadonlyScheduler } from './readonly-scheduler.ts'

const REASONS_SHOWN = 5

/** Returns one line for each reason, with the names of its workers. */
export function limitedWorkerNotices({ nodes }: ReadonlyScheduler): string[] {
  const limited = nodes.values().flatMap(({ connected, record, facts }) => {
    const why = facts?.find(({ name }) => name === BUILDS_PROPERTY)?.how
    return connected && why !== undefined ? [{ name: record.name, why }] : []
  })
  return [...Map.groupBy(limited, ({ why }) => why)]
    .slice(0, REASONS_SHOWN)
    .map(([why, workers]) => `${formatTruncatedList(workers.map(({ name }) => name))}: ${why}`)
}
