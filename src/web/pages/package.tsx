/** One package of a set: its last success and first failure, its builds, and the log of one of them. */
import { buildInRun } from '../../views/sets.ts'
import type { PackageRow } from '../../wire/api/sets.ts'
import { pathOf } from '../../wire/routes/route-path.ts'
import { getJson } from '../api.ts'
import { Card, Link, PagePlaceholder, StateBadge, TimeAgo } from '../components/basics.tsx'
import { buildColumns, OUTCOME_COLUMN, PackageNote, setUrl } from '../components/set-components.tsx'
import { Table, type Column } from '../components/table.tsx'
import { useFetched } from '../fetched.ts'
import { Log } from '../log/log-view.tsx'
import { useTitle } from '../route.ts'

interface BuildProps {
  readonly set: string
  readonly row: PackageRow
}

const BuildLink = ({ set, row: { name, run, version } }: BuildProps) => (
  <>
    <Link to={setUrl(set, { name, run })}>run {run}</Link> {version}
  </>
)

const Verdict = ({ label, set, row }: BuildProps & { readonly label: string }) => (
  <p>
    {label}: <BuildLink set={set} row={row} />{' '}
    <span class="dim">{row.at !== null && <TimeAgo atMs={Date.parse(row.at)} />}</span>
  </p>
)

const columnsOf = (set: string): readonly Column<PackageRow>[] => [
  OUTCOME_COLUMN,
  {
    title: 'Build',
    class: 'main',
    cell: (row) => (
      <>
        <BuildLink set={set} row={row} />
        <PackageNote set={set} row={row} />
      </>
    ),
  },
  ...buildColumns('built'),
]

/** `run` chooses the log; the default is the last one. */
export function PackagePage({
  set,
  name,
  run,
}: {
  readonly set: string
  readonly name: string
  readonly run: string | null
}) {
  const { value, problem } = useFetched(
    getJson,
    pathOf('GET /api/sets/{id}/package', { id: set, query: { name } }),
  )
  useTitle(name)
  if (value === undefined) return <PagePlaceholder title={name} problem={problem} />
  const { builds, lastSuccess, firstFailure } = value
  const shown = buildInRun(builds, run === null ? undefined : Number(run))
  return (
    <>
      <header class="head">
        <h1>{name}</h1>
        <StateBadge state={builds[0]?.outcome ?? 'unknown'} />
      </header>
      <p class="dim">
        in <Link to={setUrl(set)}>{set}</Link>
      </p>
      <Card title="Builds">
        {lastSuccess === null ? (
          <p>It has never succeeded.</p>
        ) : (
          <Verdict label="Last success" set={set} row={lastSuccess} />
        )}
        {firstFailure !== null && <Verdict label="First failure" set={set} row={firstFailure} />}
        <Table
          label="Builds"
          rows={builds}
          columns={columnsOf(set)}
          keyOf={(row) => `${row.run}`}
        />
      </Card>
      {typeof shown?.log === 'string' && (
        <Card title={`Log of run ${shown.run}`}>
          <Log
            key={shown.log}
            job={shown.log}
            attempt="0"
            run={String(shown.run)}
            isLive={false}
            isFromEnd={shown.outcome !== 'succeeded'}
          />
        </Card>
      )}
    </>
  )
}
