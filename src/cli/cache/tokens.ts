/** The `mesh token` subcommands for named cache tokens. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { formatTimeLimit, parseDuration } from '../../base/units.ts'
import {
  TOKEN_SCOPES,
  CACHE_TOKEN_MS_DEFAULT,
  CACHE_TOKEN_MS_MAX,
  CACHE_TOKEN_PREFIX,
  CacheTokenResponse,
  CacheTokenView,
  TIME_RANGE_DEFAULT,
  WriterName,
  type CreateCacheTokenRequest,
} from '../../wire/caches/caches.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { valueIfInRange } from '../../client/options/value-in-range.ts'
import {
  cacheTokenColumns,
  cacheTokenCreatedLine,
  cacheTokenRevokedLines,
  unconfirmedNodesWarning,
} from '../views/cache-views.ts'
import { printList } from '../views/print-list.ts'
import { viewOptions } from '../views/query-views.ts'
import { cacheNameOf, fetchCache } from './cache-queries.ts'

const SECRET_BYTES = 32

export const fetchCacheTokens = (client: Client): Promise<CacheTokenView[]> =>
  client.call('GET /api/cache-tokens', z.array(CacheTokenView))

/** Creates a cache token and prints it. Only the token's digest is sent to the root. */
export async function makeCacheToken(
  context: Context,
  args: Arguments,
  cache: string,
): Promise<number> {
  const secret = Buffer.from(context.random.bytes(SECRET_BYTES)).toString('base64url')
  const pass = `${CACHE_TOKEN_PREFIX}${secret}`
  const order: CreateCacheTokenRequest = {
    cache: cacheNameOf(cache),
    mayWrite: args.flag('write'),
    name: writerOf(args.text('name')),
    ttlMs:
      args.parsed(
        'ttl',
        (text) => valueIfInRange(parseDuration(text), 1000, CACHE_TOKEN_MS_MAX),
        `a time from 1s to ${formatTimeLimit(CACHE_TOKEN_MS_MAX)} such as 90d`,
      ) ?? CACHE_TOKEN_MS_DEFAULT,
    digest: sha256(pass),
  }
  using client = await openClient(context, args)
  const { token, unconfirmed } = await client.call('POST /api/cache-tokens', CacheTokenResponse, {
    body: order,
  })
  if (args.flag('json')) await printJson(context.stdout, { v: 1, pass, ...token, unconfirmed })
  else {
    await printLines(context.stdout, [pass])
    await printLines(context.stderr, [
      ...(args.flag('quiet') ? [] : [cacheTokenCreatedLine(token)]),
      ...unconfirmedNodesWarning(unconfirmed, 'it refuses this token'),
    ])
  }
  return 0
}

function writerOf(text: string | undefined): string | undefined {
  const name = WriterName.optional().safeParse(text)
  if (name.success) return name.data
  throw new MeshError('MESH0002', `--name ${text}: ${name.error.issues[0]?.message}`)
}

export async function listCacheTokens(
  context: Context,
  args: Arguments,
  cache: string,
): Promise<number> {
  const name = cacheNameOf(cache)
  using client = await openClient(context, args)
  const all = await fetchCacheTokens(client)
  const tokens = all.filter((token) => token.cache === name)
  // Fail on a misspelled cache name instead of printing an empty list.
  if (tokens.length === 0 && !TOKEN_SCOPES.has(name))
    await fetchCache(client, name, TIME_RANGE_DEFAULT)
  return printList(context, args, tokens, {
    empty: `you can see no token of the cache ${name}: mesh token pass --cache ${name}`,
    columns: cacheTokenColumns(viewOptions(context)),
  })
}

export async function revokeCacheToken(
  context: Context,
  args: Arguments,
  id: string,
): Promise<number> {
  using client = await openClient(context, args)
  const { token, unconfirmed } = await client.call(
    'POST /api/cache-tokens/{id}/revoke',
    CacheTokenResponse,
    { id },
  )
  if (args.flag('json')) await printJson(context.stdout, { ...token, unconfirmed })
  else {
    await printLines(context.stdout, cacheTokenRevokedLines(token))
    await printLines(
      context.stderr,
      unconfirmedNodesWarning(unconfirmed, 'it may still accept this token'),
    )
  }
  return 0
}
