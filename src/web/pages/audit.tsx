/** The audit page: the audit log, and builds whose outputs differed between machines. */
import { auditNoteText } from '../../views/audit-note.ts'
import type { Audits } from '../../wire/jobs/comparisons.ts'
import type { AuditEntry } from '../../wire/trust/audit-entries.ts'
import { useLiveResponses } from '../live.ts'
import { TimeAgo, Card, EmptyState, Link, Loading, ProblemNote } from '../components/basics.tsx'
import { Table } from '../components/table.tsx'
import { usePermissionCheck } from '../current-user.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

const DEEDS_SHOWN = 500

export function AuditPage() {
  const may = usePermissionCheck()
  return (
    <>
      <h1>Audit</h1>
      {may('audit') && <AuditLogTable />}
      <Compared />
    </>
  )
}

function AuditLogTable() {
  const { answers, problem } = useLiveResponses<{ readonly deeds: readonly AuditEntry[] }>({
    deeds: pathOf('GET /api/deeds', { query: { limit: DEEDS_SHOWN } }),
  })
  const { deeds } = answers
  return (
    <Card title="Audit log">
      {problem !== undefined && <ProblemNote problem={problem} />}
      {deeds === undefined ? (
        problem === undefined && <Loading />
      ) : deeds.length === 0 ? (
        <EmptyState>The audit log is empty.</EmptyState>
      ) : (
        <Table
          label="Orders"
          rows={deeds.toSorted((a, b) => (a.at < b.at ? 1 : -1))}
          keyOf={({ at, by, did, to }) => `${at} ${by} ${did} ${to}`}
          columns={[
            { title: 'When', cell: ({ at }) => <TimeAgo atMs={Date.parse(at)} /> },
            { title: 'Who', cell: ({ by }) => by },
            { title: 'Did', cell: ({ did }) => did },
            {
              title: 'What',
              class: 'main',
              cell: ({ to, note, denied }) => (
                <>
                  {to.startsWith('r-') ? (
                    <Link to={`/requests/${to}`}>{to}</Link>
                  ) : to.startsWith('j-') ? (
                    <Link to={`/jobs/${to}`}>{to}</Link>
                  ) : (
                    to
                  )}{' '}
                  {auditNoteText(note)}
                  {denied !== undefined && <small class="note bad">refused: {denied}</small>}
                </>
              ),
            },
          ]}
        />
      )}
    </Card>
  )
}

function Compared() {
  const { answers, problem } = useLiveResponses<{ readonly audits: Audits }>({
    audits: pathOf('GET /api/audits'),
  })
  const { audits } = answers
  if (audits === undefined)
    return problem === undefined ? <Loading /> : <ProblemNote problem={problem} />
  const { audited, diverged, share } = audits
  return (
    <Card title="Builds that differ">
      <p class="dim">
        {share > 0
          ? `${Math.round(share * 100)} % of finished jobs are built again on idle machines: `
          : 'No finished job is built again by itself (--audit). So far: '}
        {audited.equal} equal, {audited.different} different, {audited.failed} failed.
      </p>
      {diverged.length === 0 ? (
        <EmptyState>No build gave different outputs.</EmptyState>
      ) : (
        <Table
          label="Builds that differ"
          rows={diverged}
          keyOf={({ job }) => job}
          columns={[
            {
              title: 'Job',
              class: 'main',
              cell: ({ job, name }) => <Link to={`/jobs/${job}`}>{name}</Link>,
            },
            { title: 'Outputs', cell: ({ outputs }) => outputs.join(', ') },
            { title: 'Machines', class: 'wide', cell: ({ nodes }) => nodes.join(', ') },
            {
              title: 'Found',
              class: 'number',
              cell: ({ at }) => <TimeAgo atMs={Date.parse(at)} />,
            },
          ]}
        />
      )}
    </Card>
  )
}
