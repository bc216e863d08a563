/** `mesh token`: manages join tokens for machines and users, and cache tokens for build tools. */
import * as z from 'zod'
import { hasCode, MeshError } from '../../base/errors.ts'
import { parseDuration } from '../../base/units.ts'
import { verifyCertificateSignature, Tag } from '../../wire/trust/certificate.ts'
import { ephemeralTag, SUPPLY_TAG } from '../../wire/trust/reserved-tags.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { verifyProofSignature, BEARER_TOKEN_PREFIX } from '../../wire/trust/proof.ts'
import {
  TOKEN_TTL_MS_DEFAULT,
  TOKEN_TTL_MS_MAX,
  TOKEN_USES_MAX,
  BEARER_TOKEN_MS_DEFAULT,
  BEARER_TOKEN_MS_MAX,
  CreateBearerTokenResponse,
  TokenView,
  type CreateTokenRequest,
} from '../../wire/api/members.ts'
import { ROLES, type Role } from '../../wire/trust/roles.ts'
import {
  fetchCacheTokens,
  listCacheTokens,
  makeCacheToken,
  revokeCacheToken,
} from '../cache/tokens.ts'
import { openClient } from '../../client/api/client.ts'
import { ignoreNotFound } from '../../client/api/not-found.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { requestJoinToken } from '../../client/api/make-token.ts'
import { valueIfInRange } from '../../client/options/value-in-range.ts'
import { table } from '../../client/text/table.ts'
import { cacheTokenColumns } from '../views/cache-views.ts'
import { tokenLines, tokenCreatedLines } from '../views/member-views.ts'
import { viewOptions } from '../views/query-views.ts'

/** Roles of a typical machine: it builds, stores its outputs, and lets its users submit. */
const ROLES_DEFAULT: readonly Role[] = ['worker', 'store', 'client']
/** Roles of an ephemeral machine, which may disappear at any time and so stores nothing for others. */
const EPHEMERAL_ROLES: readonly Role[] = ['worker']
const EPHEMERAL_MS_DEFAULT = 3600_000
/** Bounds of `--forget-after`: above a brief outage, and at most the time after which any node is forgotten. */
const EPHEMERAL_MS_MIN = 60_000
const EPHEMERAL_MS_MAX = 14 * 24 * 3600_000

const OF_JOIN_TOKENS = ['role', 'tag', 'uses', 'supply', 'ephemeral', 'forget-after', 'address']
const OF_CACHE_TOKENS = ['cache', 'write', 'name']

export async function token(context: Context, args: Arguments): Promise<number> {
  const [verb, id] = args.operands
  const cache = args.text('cache')
  if (verb === 'ls' && id === undefined)
    return cache === undefined ? list(context, args) : listCacheTokens(context, args, cache)
  if (verb === 'revoke' && id?.startsWith('c-') === true) return revokeCacheToken(context, args, id)
  if (verb === 'pass' && id === undefined && cache !== undefined) {
    const stray = OF_JOIN_TOKENS.find((name) => args.flag(name))
    if (stray === undefined) return makeCacheToken(context, args, cache)
    throw new MeshError(
      'MESH0002',
      `mesh token pass --cache takes no --${stray}, which is for join tokens`,
    )
  }
  // Reject cache options here, so that a user who wants a cache token never gets broader permissions.
  const stray = OF_CACHE_TOKENS.find((name) => args.flag(name))
  if (stray !== undefined)
    throw new MeshError('MESH0002', `mesh token ${verb}: --${stray} is for the token of a cache`, {
      hints: ['mesh token pass --cache NAME [--write] [--name WRITER]'],
    })
  if (verb === 'create' && id === undefined) return create(context, args)
  if (verb === 'revoke' && id !== undefined) {
    using client = await openClient(context, args)
    const view = await client.call('POST /api/tokens/{id}/revoke', TokenView, { id })
    if (args.flag('json')) await printJson(context.stdout, view)
    else
      await printLines(context.stdout, [`${view.id} is revoked and can no longer be used to join`])
    return 0
  }
  if (verb === 'pass' && id === undefined) return pass(context, args)
  throw new MeshError(
    'MESH0002',
    `mesh token ${args.operands.join(' ')}: expected create, ls, revoke ID or pass`,
    {
      hints: ['mesh token --help'],
    },
  )
}

async function list(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const options = viewOptions(context)
  const fetchJoinTokens = (): Promise<TokenView[]> =>
    client.call('GET /api/tokens', z.array(TokenView), { isShown: true })
  if (args.flag('json')) {
    await printJson(context.stdout, await fetchJoinTokens())
    return 0
  }
  const ofCaches = await ignoreNotFound(fetchCacheTokens(client), 'MESH0603', 'MESH0120')
  const second = ofCaches?.length ? table(cacheTokenColumns(options), ofCaches, options) : []
  try {
    const first = tokenLines(await fetchJoinTokens(), options)
    await printLines(context.stdout, second.length === 0 ? first : [...first, '', ...second])
  } catch (error) {
    if (!hasCode(error, 'MESH0603') || second.length === 0) throw error
    await printLines(context.stdout, second)
    await printLines(context.stderr, [
      'note: only operators see join tokens, and the cache tokens of others',
    ])
  }
  return 0
}

async function create(context: Context, args: Arguments): Promise<number> {
  const addresses = [...args.all('address')]
  const ephemeralMs =
    args.parsed(
      'forget-after',
      (text) => valueIfInRange(parseDuration(text), EPHEMERAL_MS_MIN, EPHEMERAL_MS_MAX),
      'a time from 1m to 14d such as 2h',
    ) ?? (args.flag('ephemeral') ? EPHEMERAL_MS_DEFAULT : undefined)
  const tags = tagsOf([...args.all('tag'), ...(args.flag('supply') ? [SUPPLY_TAG] : [])])
  const order: CreateTokenRequest = {
    ...(addresses.length === 0 ? {} : { addresses }),
    roles: rolesOf(args.all('role'), ephemeralMs === undefined ? ROLES_DEFAULT : EPHEMERAL_ROLES),
    tags: ephemeralMs === undefined ? tags : [...tags, ephemeralTag(ephemeralMs)],
    ttlMs:
      args.parsed(
        'ttl',
        (text) => valueIfInRange(parseDuration(text), 1000, TOKEN_TTL_MS_MAX),
        'a time from 1s to 366d such as 24h',
      ) ?? TOKEN_TTL_MS_DEFAULT,
    uses:
      args.parsed(
        'uses',
        (text) =>
          valueIfInRange(/^\d{1,6}$/.test(text) ? Number(text) : undefined, 1, TOKEN_USES_MAX),
        `a number from 1 to ${TOKEN_USES_MAX}`,
      ) ?? 1,
  }
  using client = await openClient(context, args)
  const made = await requestJoinToken(client, order)
  if (args.flag('json')) await printJson(context.stdout, made)
  else if (args.flag('quiet')) await printLines(context.stdout, [made.token])
  else {
    const code = args.flag('qr') ? await codeOf(made.token) : []
    await printLines(context.stdout, tokenCreatedLines(made, code, viewOptions(context)))
  }
  // Print notices even with --quiet.
  if (!args.flag('json'))
    await printLines(
      context.stderr,
      made.notices.map((text) => `note: ${text}`),
    )
  return 0
}

/** Creates a bearer token for the current user, for scripts that have no key. */
async function pass(context: Context, args: Arguments): Promise<number> {
  const stray = OF_JOIN_TOKENS.find((name) => args.flag(name))
  if (stray !== undefined)
    throw new MeshError(
      'MESH0002',
      `mesh token pass takes no --${stray}: a pass has all your permissions, for any number of uses`,
      {
        hints: ['for less: mesh token create --role client, and that token as MESH_TOKEN'],
      },
    )
  const ttlMs =
    args.parsed(
      'ttl',
      (text) => valueIfInRange(parseDuration(text), 1000, BEARER_TOKEN_MS_MAX),
      'a time from 1s to 30d such as 24h',
    ) ?? BEARER_TOKEN_MS_DEFAULT
  using client = await openClient(context, args)
  const made =
    (await client.pass(ttlMs)) ??
    (await client.call('POST /api/passes', CreateBearerTokenResponse, { body: { ttlMs } })).pass
  const { certificate, notAfterWallMs } = verifyProofSignature(
    Buffer.from(made.slice(BEARER_TOKEN_PREFIX.length), 'base64url'),
  )
  const endWallMs = Math.min(
    notAfterWallMs,
    certificate ? verifyCertificateSignature(certificate).notAfterWallMs : Infinity,
  )
  const expiresAt = new Date(endWallMs).toISOString()
  if (args.flag('json')) await printJson(context.stdout, { v: 1, pass: made, expiresAt })
  else await printLines(context.stdout, [made])
  if (endWallMs + CLOCK_SKEW_MS_MAX < notAfterWallMs)
    await printLines(context.stderr, [
      `warning: this token ends early, at ${expiresAt}, with the certificate in it; see trust.certificate-life at the root`,
    ])
  return 0
}

/** Parses repeated or comma-separated `--role` values. Throws MESH0002. */
function rolesOf(given: readonly string[], otherwise: readonly Role[]): Role[] {
  const words = given.flatMap((text) => text.split(',')).map((word) => word.trim())
  if (words.length === 0) return [...otherwise]
  return words.map((word) => {
    const role = ROLES.find((known) => known === word)
    if (role !== undefined) return role
    throw new MeshError('MESH0002', `--role ${word}: expected some of ${ROLES.join(', ')}`)
  })
}

function tagsOf(given: readonly string[]): string[] {
  return given
    .flatMap((text) => text.split(','))
    .map((word) => {
      const tag = Tag.safeParse(word.trim())
      if (tag.success) return tag.data
      throw new MeshError('MESH0002', `--tag ${word}: ${tag.error.issues[0]?.message}`)
    })
}

/** Renders a QR code, with two rows per line of text. */
async function codeOf(text: string): Promise<string[]> {
  const { renderUnicodeCompact } = await import('uqr')
  return renderUnicodeCompact(text, { border: 2 }).split('\n')
}
