/** The named caches, with their sizes and hit rates. */
import { formatTimeLimit, formatSize } from '../../base/units.ts'
import type { CacheView } from '../../wire/caches/caches.ts'
import { useLiveResponses } from '../live.ts'
import {
  Card,
  EmptyState,
  Link,
  Meter,
  WrappableName,
  ProblemNote,
  PagePlaceholder,
} from '../components/basics.tsx'
import { CacheSetupInstructions, HitRate } from '../components/cache-components.tsx'
import { Table } from '../components/table.tsx'
import { pathOf } from '../../wire/routes/route-path.ts'

export function CacheListPage() {
  const { answers, problem } = useLiveResponses<{ caches: readonly CacheView[] }>({
    caches: pathOf('GET /api/caches'),
  })
  const { caches } = answers
  if (caches === undefined)
    return (
      <PagePlaceholder
        title="Caches"
        problem={problem?.status === 404 ? { ...problem, ...TOO_OLD } : problem}
      />
    )
  return (
    <>
      <h1>Caches</h1>
      {problem !== undefined && <ProblemNote problem={problem} />}
      {caches.length === 0 ? (
        <Card title="There is no cache yet">
          <EmptyState>
            With a cache, Bazel, ccache, sccache, Gradle, Turborepo, Nx and Go share their results,
            also on machines without a node.
          </EmptyState>
          <CacheSetupInstructions />
        </Card>
      ) : (
        <Card>
          <Table
            label="Caches"
            rows={caches.toSorted((a, b) => a.name.localeCompare(b.name))}
            keyOf={({ name }) => name}
            columns={[
              {
                title: 'Cache',
                class: 'main',
                cell: ({ name }) => (
                  <Link to={`/caches/${encodeURIComponent(name)}`}>
                    <WrappableName text={name} />
                  </Link>
                ),
              },
              {
                title: 'Hit rate, 24 h',
                cell: ({ name, traffic }) => <HitRate traffic={traffic} of={name} />,
              },
              {
                title: 'Lookups',
                class: 'number wide',
                cell: ({ traffic }) => traffic.hits + traffic.misses,
              },
              {
                title: 'Size',
                cell: ({ name, bytes, quotaBytes }) => (
                  <span class="amount">
                    <span class="wide">
                      <Meter value={bytes} max={quotaBytes} label={`Size of ${name}`} />
                    </span>
                    {formatSize(bytes)} <small class="dim">of {formatSize(quotaBytes)}</small>
                  </span>
                ),
              },
              { title: 'Entries', class: 'number wide', cell: ({ entries }) => entries },
              {
                title: 'Max age',
                class: 'number wide',
                cell: ({ ageMs }) => formatTimeLimit(ageMs),
              },
            ]}
          />
        </Card>
      )}
    </>
  )
}

const TOO_OLD = {
  detail: 'the root of this mesh has a version without named caches',
  hints: ['Upgrade the root.'],
  code: '',
}
