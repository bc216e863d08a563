/** `mesh mirror`: exports a static mirror, and lists or tests a node's mirrors. */
import { resolve } from 'node:path'
import * as z from 'zod'
import { EXIT, MeshError } from '../../base/errors.ts'
import { closestWords } from '../../base/spelling-suggestions.ts'
import { formatDuration, formatSize, plural } from '../../base/units.ts'
import { parseCid } from '../../wire/core/digest.ts'
import { MirrorTest, MirrorView, type MirrorTestQuery } from '../../wire/blobs/mirrors.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { exportMirror, type MirrorExportStats } from '../../client/outputs/export-mirror.ts'
import { checkWritable } from '../../client/outputs/output-directory.ts'
import { table } from '../../client/text/table.ts'

const VERBS = { export: exportTo, ls, test } as const

export function mirror(context: Context, args: Arguments): Promise<number> {
  const verb = args.operand(0)
  if (!isVerb(verb))
    throw new MeshError('MESH0002', `there is no command "mesh mirror ${verb}"`, {
      hints: [`did you mean "mesh mirror ${closestWords(verb, Object.keys(VERBS), 1)[0]}"?`],
    })
  return VERBS[verb](context, args)
}

const isVerb = (text: string): text is keyof typeof VERBS => Object.hasOwn(VERBS, text)

async function exportTo(context: Context, args: Arguments): Promise<number> {
  const [, directory, ...names] = args.operands
  const isPinned = args.flag('pinned')
  if (directory === undefined || (names.length === 0 && !isPinned))
    throw new MeshError('MESH0002', 'mesh mirror export: DIR and what to export are missing', {
      hints: [
        'mesh mirror export /srv/mirror CID|REQUEST…',
        'mesh mirror export /srv/mirror --pinned',
      ],
    })
  const path = resolve(context.cwd, directory)
  await checkWritable(path)
  using client = await openClient(context, args)
  const exported = await exportMirror({ context, client }, path, { names, isPinned })
  if (args.flag('json')) await printJson(context.stdout, { directory: path, ...exported })
  else await printLines(context.stdout, [summary(path, exported)])
  return exported.partial === undefined ? EXIT.ok : EXIT.buildFailed
}

function summary(path: string, { blobs, results, chunkLists }: MirrorExportStats): string {
  return [
    `wrote ${plural(blobs.written, 'blob')} (${formatSize(blobs.bytes)}) to ${path}`,
    ...(blobs.present === 0 ? [] : [`${blobs.present} were there`]),
    ...(chunkLists === 0 ? [] : [plural(chunkLists, 'chunk list')]),
    ...(results.written + results.absent === 0
      ? []
      : [`${results.written} of ${plural(results.written + results.absent, 'result')}`]),
  ].join(', ')
}

async function ls(context: Context, args: Arguments): Promise<number> {
  const [, extra] = args.operands
  if (extra !== undefined)
    throw new MeshError(
      'MESH0002',
      `mesh mirror ls: ${JSON.stringify(extra)} is one argument too many`,
    )
  using client = await openClient(context, args)
  const mirrors = await client.call('GET /api/mirrors', z.array(MirrorView))
  if (args.flag('json')) await printJson(context.stdout, mirrors)
  else if (mirrors.length === 0)
    await printLines(context.stdout, ['this node uses no mirror: start it with --mirror URL'])
  else
    await printLines(
      context.stdout,
      table(
        [
          { header: 'MIRROR', cell: ({ url }) => url },
          { header: 'STATE', cell: ({ state }) => state },
          { header: 'LATENCY', cell: (row) => milliseconds(row.latencyMs), align: 'right' },
          { header: 'RATE', cell: (row) => rate(row.bytesPerS), align: 'right' },
          {
            header: 'HITS',
            cell: ({ hits, asks }) => (asks === 0 ? '-' : `${hits}/${asks}`),
            align: 'right',
          },
          { header: 'WRONG', cell: ({ wrong }) => String(wrong), align: 'right' },
          { header: 'BROKEN', cell: ({ broken }) => String(broken), align: 'right' },
          { header: 'BYTES', cell: ({ bytes }) => formatSize(bytes), align: 'right' },
          { header: 'NOTE', cell: (row) => note(row, context.clock.wallMs()) },
        ],
        mirrors,
        { style: context.stdout.style, width: context.stdout.columns() },
      ),
    )
  return EXIT.ok
}

function note({ reason, until }: MirrorView, nowWallMs: number): string {
  if (until === null) return reason ?? ''
  return `${reason ?? ''}; asked last for ${formatDuration(Date.parse(until) - nowWallMs)}`
}

const milliseconds = (value: number | null): string => (value === null ? '-' : `${value} ms`)
const rate = (value: number | null): string => (value === null ? '-' : `${formatSize(value)}/s`)
const yesNo = (value: boolean | null): string => (value === null ? '-' : value ? 'yes' : 'no')

async function test(context: Context, args: Arguments): Promise<number> {
  const [, place = 'all', extra] = args.operands
  const url = /^[^:/]+:\d+(?:\/|$)/.test(place) ? `http://${place}` : place
  if (extra !== undefined)
    throw new MeshError(
      'MESH0002',
      `mesh mirror test: ${JSON.stringify(extra)} is one argument too many`,
    )
  if (url !== 'all' && !/^https?:\/\//.test(url))
    throw new MeshError(
      'MESH0002',
      `mesh mirror test ${url}: expected an http or https URL, or all`,
    )
  const cid = args.parsed('cid', parseCid, 'a CID (bafkrei…, bafyrei…) or 64 hex digits')
  const query: MirrorTestQuery = {
    ...(url === 'all' ? {} : { url }),
    ...(cid === undefined ? {} : { digest: cid.digest }),
  }
  using client = await openClient(context, args)
  const tests = await client.call('POST /api/mirrors/test', z.array(MirrorTest), { body: query })
  if (args.flag('json')) await printJson(context.stdout, tests)
  else if (tests.length === 0)
    await printLines(context.stdout, ['this node uses no mirror: name one, mesh mirror test URL'])
  else {
    const { style } = context.stdout
    await printLines(context.stdout, [
      ...table(
        [
          { header: 'MIRROR', cell: (row: MirrorTest) => row.url },
          { header: 'OK', cell: ({ ok, layout }) => yesNo(ok && layout === null ? null : ok) },
          { header: 'LAYOUT', cell: ({ layout }) => layout ?? '-' },
          { header: 'RANGE', cell: ({ range }) => yesNo(range) },
          { header: 'LATENCY', cell: (row) => milliseconds(row.latencyMs), align: 'right' },
          { header: 'RATE', cell: (row) => rate(row.bytesPerS), align: 'right' },
          { header: 'COMPARED', cell: ({ blob }) => compared(blob), align: 'right' },
        ],
        tests,
        { style, width: context.stdout.columns() },
      ),
      ...tests.flatMap(({ url: tried, problems, notes }) =>
        [...problems, ...notes].map((told) => `${tried} ${told}`),
      ),
    ])
  }
  return tests.every(({ ok }) => ok) ? EXIT.ok : EXIT.temporary
}

const compared = (blob: MirrorTest['blob']): string => (blob === null ? '-' : formatSize(blob.size))
