/** `mesh cache`: named caches, which Bazel, ccache, sccache, Gradle, Turborepo, Nx and Go share. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { formatTimeLimit, formatSize, parseDuration, parseSize } from '../../base/units.ts'
import {
  EVICTION_AGE_MS_MAX,
  EvictionAgeMs,
  CacheChangeResponse,
  CacheView,
  ClearCacheRequest,
  QUOTA_BYTES_MAX,
  QUOTA_BYTES_MIN,
  QuotaBytes,
  TrafficTimeRange,
  TIME_RANGE_DEFAULT,
  TRAFFIC_TIME_RANGES,
  type CacheSettingsRequest,
} from '../../wire/caches/caches.ts'
import { cacheNameOf, fetchCache } from '../cache/cache-queries.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments, CommandHandler } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import {
  cacheColumns,
  cacheLines,
  cacheClearedLines,
  cacheCreatedLines,
  problemLines,
  cacheRemovedLines,
  cacheUpdatedLines,
  unconfirmedNodesWarning,
} from '../views/cache-views.ts'
import { printList } from '../views/print-list.ts'
import { viewOptions } from '../views/query-views.ts'
import type { RouteName } from '../../wire/routes/route-types.ts'

interface Verb {
  readonly operands: readonly string[]
  readonly options: readonly string[]
  readonly run: CommandHandler
}

const VERBS: ReadonlyMap<string, Verb> = new Map<string, Verb>([
  ['create', { operands: ['NAME'], options: ['quota', 'max-age'], run: create }],
  ['set', { operands: ['NAME'], options: ['quota', 'max-age'], run: set }],
  ['ls', { operands: [], options: [], run: list }],
  ['show', { operands: ['NAME'], options: ['span'], run: show }],
  ['clear', { operands: ['NAME'], options: ['by'], run: clear }],
  ['rm', { operands: ['NAME'], options: [], run: remove }],
  [
    'setup',
    {
      operands: ['TOOL', 'NAME'],
      options: ['url', 'write'],
      run: async (...call) => (await import('../cache/setup.ts')).setup(...call),
    },
  ],
  [
    'go',
    {
      operands: ['NAME'],
      options: ['url'],
      run: async (...call) =>
        (await import('../cache/go/program.ts')).serveGoCacheProtocol(...call),
    },
  ],
])

export async function cache(context: Context, args: Arguments): Promise<number> {
  const [word = '', ...operands] = args.operands
  const wrong = (text: string): MeshError =>
    new MeshError('MESH0002', `mesh cache ${word}: ${text}`, { hints: ['mesh cache --help'] })
  const verb = VERBS.get(word)
  if (verb === undefined) throw wrong(`expected one of ${[...VERBS.keys()].join(', ')}`)
  if (operands.length !== verb.operands.length)
    throw wrong(`expected ${verb.operands.join(' ') || 'no argument'}`)
  // Reject options of other subcommands: if `rm` ignored --by, it would remove everything.
  const stray = [...VERBS.values()]
    .flatMap(({ options }) => options)
    .find((name) => args.flag(name) && !verb.options.includes(name))
  if (stray !== undefined) throw wrong(`it takes no --${stray}`)
  return verb.run(context, args.withOperands(operands))
}

async function list(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const caches = await client.call('GET /api/caches', z.array(CacheView))
  return printList(context, args, caches, {
    empty: 'there is no cache yet: mesh cache create NAME',
    columns: cacheColumns(context.stdout.style),
  })
}

async function show(context: Context, args: Arguments): Promise<number> {
  const name = cacheNameOf(args.operand(0))
  const span = args.parsed(
    'span',
    (text) => TrafficTimeRange.safeParse(text).data,
    `one of ${TRAFFIC_TIME_RANGES.join(', ')}`,
  )
  using client = await openClient(context, args)
  const detail = await fetchCache(client, name, span ?? TIME_RANGE_DEFAULT)
  if (args.flag('json')) await printJson(context.stdout, detail)
  else await printLines(context.stdout, cacheLines(detail, viewOptions(context)))
  return 0
}

function create(context: Context, args: Arguments): Promise<number> {
  const meanwhile = 'it does not serve this cache'
  return change(context, args, {
    route: 'POST /api/caches/{id}',
    body: limitsOf(args),
    linesOf: cacheCreatedLines,
    meanwhile,
  })
}

function set(context: Context, args: Arguments): Promise<number> {
  if (!args.flag('quota') && !args.flag('max-age'))
    throw new MeshError('MESH0002', 'mesh cache set: --quota SIZE or --max-age TIME is missing')
  const meanwhile = 'it keeps the old limits'
  return change(context, args, {
    route: 'POST /api/caches/{id}/set',
    body: limitsOf(args),
    linesOf: cacheUpdatedLines,
    meanwhile,
  })
}

const STILL_SERVES = 'it may still serve the removed entries'

function clear(context: Context, args: Arguments): Promise<number> {
  const body = args.parsed(
    'by',
    (by) => ClearCacheRequest.safeParse({ by }).data,
    'a writer as mesh cache show lists it, or the id or name of a token',
  )
  return change(context, args, {
    route: 'POST /api/caches/{id}/clear',
    body: body ?? {},
    linesOf: cacheClearedLines,
    meanwhile: STILL_SERVES,
  })
}

function remove(context: Context, args: Arguments): Promise<number> {
  return change(context, args, {
    route: 'POST /api/caches/{id}/remove',
    body: {},
    linesOf: cacheRemovedLines,
    meanwhile: STILL_SERVES,
  })
}

function limitsOf(args: Arguments): CacheSettingsRequest {
  return {
    quotaBytes: args.parsed(
      'quota',
      (text) => QuotaBytes.safeParse(parseSize(text)).data,
      `a size from ${formatSize(QUOTA_BYTES_MIN)} to ${formatSize(QUOTA_BYTES_MAX)} such as 50G`,
    ),
    ageMs: args.parsed(
      'max-age',
      (text) => EvictionAgeMs.safeParse(parseDuration(text)).data,
      `a time from 1s to ${formatTimeLimit(EVICTION_AGE_MS_MAX)} such as 14d`,
    ),
  }
}

interface Change {
  /** Suffix of the API path. */
  readonly route: Extract<RouteName, `POST /api/caches/${string}`>
  readonly body: CacheSettingsRequest | ClearCacheRequest
  readonly linesOf: (changed: CacheChangeResponse) => string[]
  /** Describes how a node behaves until it receives the change. */
  readonly meanwhile: string
}

async function change(
  context: Context,
  args: Arguments,
  { route, body, linesOf, meanwhile }: Change,
): Promise<number> {
  const id = cacheNameOf(args.operand(0))
  using client = await openClient(context, args)
  const changed = await client.call(route, CacheChangeResponse, { id, body })
  if (args.flag('json')) await printJson(context.stdout, changed)
  else {
    await printLines(context.stderr, [
      ...problemLines(changed.problems, context.stderr.style),
      ...unconfirmedNodesWarning(changed.unconfirmed, meanwhile),
    ])
    await printLines(context.stdout, linesOf(changed))
  }
  return 0
}
