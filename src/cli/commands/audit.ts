/** `mesh audit`: shows the audit log, the store paths without a proof, and the results of rebuilding jobs on other nodes. */
import * as z from 'zod'
import { formatDuration, plural } from '../../base/units.ts'
import { MeshError } from '../../base/errors.ts'
import { auditNoteText } from '../../views/audit-note.ts'
import { Audits } from '../../wire/jobs/comparisons.ts'
import { UnprovenPaths } from '../../wire/jobs/nix-object-messages.ts'
import { unprovenLines } from '../views/path-views.ts'
import { AuditEntry, AUDIT_ENTRIES_MAX } from '../../wire/trust/audit-entries.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { dateTime, parseTimeOption } from '../../client/options/moment.ts'
import { viewOptions, type ViewOptions } from '../views/query-views.ts'
import { printableLine } from '../../client/text/style.ts'
import { table } from '../../client/text/table.ts'
import type { QueryOf } from '../../wire/routes/route-types.ts'

export async function audit(context: Context, args: Arguments): Promise<number> {
  const [what] = args.operands
  if (what !== undefined && what !== 'builds' && what !== 'paths')
    throw new MeshError('MESH0002', `mesh audit ${what}: expected nothing more, builds or paths`, {
      hints: ['mesh audit --help'],
    })
  const isOfUnknown = args.flag('unknown')
  if (isOfUnknown && what !== 'paths')
    throw new MeshError('MESH0002', 'mesh audit: --unknown needs the word paths', {
      hints: ['mesh audit paths --unknown'],
    })
  using client = await openClient(context, args)
  if (what === 'builds') {
    const answer = await client.call('GET /api/audits', Audits, { isShown: true })
    if (args.flag('json')) await printJson(context.stdout, answer)
    else await printLines(context.stdout, auditLines(context, answer))
    return 0
  }
  const query = queryOf(context, args)
  if (what === 'paths') {
    const answer = await client.call('GET /api/unproven-paths', UnprovenPaths, {
      query: { ...query, unknown: isOfUnknown ? '1' : undefined },
      isShown: true,
      isLong: true,
    })
    if (args.flag('json')) await printJson(context.stdout, answer)
    else
      await printLines(
        context.stdout,
        unprovenLines(answer, { ...viewOptions(context), isOfUnknown }),
      )
    return 0
  }
  const deeds = await client.call('GET /api/deeds', z.array(AuditEntry), { query, isShown: true })
  if (args.flag('json')) await printJson(context.stdout, deeds)
  else await printLines(context.stdout, deedLines(deeds, query.sinceWallMs, viewOptions(context)))
  return 0
}

function queryOf({ clock }: Context, args: Arguments): QueryOf<'GET /api/deeds'> {
  const sinceWallMs = parseTimeOption(args, 'since', { nowWallMs: clock.wallMs(), side: 'past' })
  const isCount = (text: string): boolean => /^\d{1,5}$/.test(text) && Number(text) >= 1
  const limit = args.parsed(
    'limit',
    (text) => (isCount(text) && Number(text) <= AUDIT_ENTRIES_MAX ? text : undefined),
    `a number from 1 to ${AUDIT_ENTRIES_MAX}`,
  )
  return { user: args.text('user'), sinceWallMs, limit }
}

function deedLines(
  deeds: readonly AuditEntry[],
  sinceWallMs: string | number | undefined,
  options: ViewOptions,
): string[] {
  if (deeds.length === 0)
    return [
      `nothing is on record${sinceWallMs === undefined ? '' : ` since ${dateTime(Number(sinceWallMs))}`}`,
    ]
  return table(
    [
      { header: 'WHEN', cell: ({ at }) => dateTime(Date.parse(at), { hasSeconds: true }) },
      { header: 'WHO', cell: ({ by }) => by },
      {
        header: 'DID',
        cell: ({ did, denied }) => (denied === undefined ? did : `${did} (denied)`),
      },
      { header: 'TO', cell: ({ to }) => to },
      { header: 'NOTE', spare: 1, cell: ({ note }) => printableLine(auditNoteText(note)) },
    ],
    deeds,
    options,
  )
}

function auditLines(
  { stdout, clock }: Context,
  { share, candidates, running, audited, diverged }: Audits,
): string[] {
  const mode =
    share === 0
      ? 'audits are off: mesh-node --audit 5% at the root turns them on'
      : `audits: ${Math.round(share * 1000) / 10} % of the finished jobs, ${plural(candidates, 'job')} to go`
  const total = audited.equal + audited.different + audited.failed
  const options = { style: stdout.style, width: stdout.columns() }
  return [
    mode,
    `built again: ${total}: ${audited.equal} equal, ${audited.different} different, ${audited.failed} failed`,
    ...running.map(
      ({ job, name, node, builtBy, forMs }) =>
        `running: ${name} (${job}) on ${node} for ${formatDuration(forMs)}, built first by ${builtBy}`,
    ),
    ...(diverged.length === 0
      ? ['nothing was found to differ']
      : table(
          [
            { header: 'JOB', cell: ({ job }) => job },
            {
              header: 'AGE',
              align: 'right',
              cell: ({ at }) => formatDuration(clock.wallMs() - Date.parse(at)),
            },
            { header: 'FOUND BY', cell: ({ found }) => found },
            { header: 'NODES', cell: ({ nodes }) => nodes.join(',') },
            {
              header: 'OUTPUTS',
              cell: ({ outputs }) => (outputs.length === 0 ? 'one failed' : outputs.join(',')),
            },
            { header: 'NAME', cell: ({ name }) => name },
          ],
          diverged,
          options,
        )),
  ]
}
