/** Formats the traffic statistics of a named cache for `mesh cache` and the dashboard. */
import type {
  CacheNodeView,
  TrafficSeries,
  TrafficTimeRange,
  Traffic,
} from '../wire/caches/caches.ts'

export const TIME_RANGE_LABELS: Readonly<Record<TrafficTimeRange, string>> = {
  '2h': '2 hours',
  '1d': '24 hours',
  '30d': '30 days',
}

type Lookups = Pick<Traffic, 'hits' | 'misses'>

/** Returns the hit rate in percent, never rounding to 0 or 100. Null if there were no lookups. */
export function hitPercent({ hits, misses }: Lookups): number | null {
  if (hits + misses === 0) return null
  const percent = Math.round((100 * hits) / (hits + misses))
  return Math.min(misses > 0 ? 99 : 100, Math.max(hits > 0 ? 1 : 0, percent))
}

/** Returns the hit rate for each step of a time series. */
export const hitPercents = ({
  hits,
  misses,
}: Pick<TrafficSeries, 'hits' | 'misses'>): (number | null)[] =>
  hits.map((count, at) => hitPercent({ hits: count, misses: misses[at] ?? 0 }))

export const entryCountText = (count: number): string =>
  `${count} ${count === 1 ? 'entry' : 'entries'}`

export const cacheRoleText = ({ isKeeper, isEndpoint }: CacheNodeView): string =>
  [...(isEndpoint ? ['endpoint'] : []), isKeeper ? 'stores all values' : 'fetches values'].join(
    ', ',
  )

export const urlsOf = ({ url, plainUrl }: CacheNodeView): string[] =>
  [...new Set([url, plainUrl])].filter((one) => one !== undefined)
