/** The card that shows a request's cache hits and the reasons for its misses. */
import { plural } from '../../base/units.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { Card } from './basics.tsx'

const REASONS_SHOWN = 30
const NAMES_SHOWN = 8

const cacheHitSummary = ({ counts }: Pick<RequestView, 'counts'>): string =>
  `${counts.cached} of ${plural(counts.total, 'job')} came from the cache`

interface BuiltAnewProps {
  readonly request: RequestView
  /** The reason for each cache miss, keyed by job name. */
  readonly reasons: ReadonlyMap<string, string>
}

export function CacheMissCard({ request, reasons }: BuiltAnewProps) {
  const groups = [...Map.groupBy([...reasons], ([, reason]) => reason)]
    .toSorted(([, a], [, b]) => b.length - a.length)
    .slice(0, REASONS_SHOWN)
  return (
    <Card title="Cache hits and misses" aside={<span class="dim">{cacheHitSummary(request)}</span>}>
      <ul class="reasons">
        {groups.map(([reason, built]) => (
          <li key={reason}>
            <b>{built.length}</b>
            <span>
              {reason}
              <small class="note">
                {built
                  .slice(0, NAMES_SHOWN)
                  .map(([name]) => name)
                  .join(', ')}
                {built.length > NAMES_SHOWN && ` and ${built.length - NAMES_SHOWN} more`}
              </small>
            </span>
          </li>
        ))}
      </ul>
    </Card>
  )
}
