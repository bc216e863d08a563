/** Manages named caches through a node's socket, and uses them as an HTTP client would. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { request as httpRequest, type IncomingHttpHeaders } from 'node:http'
import { request as httpsRequest, type RequestOptions } from 'node:https'
import {
  CACHE_TOKEN_PREFIX,
  CacheDetail,
  CacheTokenResponse,
} from '../../../src/wire/caches/caches.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { until, type Daemon } from '../meshes.ts'

export interface Answer {
  readonly status: number
  readonly headers: IncomingHttpHeaders
  readonly body: Buffer
}

export function send(
  url: string,
  options: RequestOptions,
  body?: string | Uint8Array,
): Promise<Answer> {
  const request = url.startsWith('https:') ? httpsRequest : httpRequest
  return new Promise((resolve, reject) => {
    request(url, { agent: false, ...options }, (response) => {
      const { statusCode: status = 0, headers } = response
      response
        .toArray()
        .then((pieces) => resolve({ status, headers, body: Buffer.concat(pieces) }), reject)
    })
      .on('error', reject)
      .end(body)
  })
}

/** Calls the API as the operator of this node; the call has to succeed. */
export async function order(
  node: Pick<Daemon, 'file'>,
  path: string,
  body?: object,
): Promise<unknown> {
  const options = {
    socketPath: node.file.socket,
    method: body === undefined ? 'GET' : 'POST',
    headers: { 'content-type': 'application/json' },
  }
  const answer = await send(`http://mesh/api/${path}`, options, body && JSON.stringify(body))
  assert.equal(answer.status, 200, `${path}: ${String(answer.body)}`)
  return JSON.parse(String(answer.body))
}

export async function makeToken(
  root: Pick<Daemon, 'file'>,
  { cache = 'main', ...rest }: { cache?: string; name: string; mayWrite: boolean },
): Promise<{ id: string; text: string }> {
  const text = CACHE_TOKEN_PREFIX + randomBytes(32).toString('base64url')
  const made = await order(root, 'cache-tokens', {
    cache,
    ...rest,
    ttlMs: 3600_000,
    digest: sha256(text),
  })
  return { id: CacheTokenResponse.parse(made).token.id, text }
}

export function untilCache(
  root: Pick<Daemon, 'file'>,
  what: string,
  is: (cache: CacheDetail) => boolean,
  name = 'main',
): Promise<CacheDetail> {
  return until(what, async () => {
    const cache = CacheDetail.parse(await order(root, `caches/${name}`))
    return is(cache) ? cache : undefined
  })
}

/** Waits until these nodes, and no others, are online with an index and reach each other. */
export function untilReplicas(
  root: Pick<Daemon, 'file'>,
  ...names: readonly string[]
): Promise<CacheDetail> {
  return untilCache(root, `replicas at ${names.join()}`, ({ nodes, problems }) => {
    const online = nodes.filter(({ isOnline, entries }) => isOnline && entries !== null)
    const isLinked = !problems.some((problem) => problem.includes('no connection'))
    return (
      isLinked &&
      online
        .map(({ name }) => name)
        .toSorted()
        .join() === names.join()
    )
  })
}

export class CacheClient {
  readonly #url: string
  readonly #options: RequestOptions
  readonly #headers: Readonly<Record<string, string>>

  /** `authority` is the path of the certificate that the client trusts. */
  constructor(
    origin: string | undefined,
    {
      cache = 'main',
      token,
      authority,
    }: { cache?: string; token?: string; authority?: string } = {},
  ) {
    this.#url = `${origin}/cache/${cache}/`
    this.#options = authority === undefined ? {} : { ca: readFileSync(authority) }
    this.#headers = token === undefined ? {} : { authorization: `Bearer ${token}` }
  }

  send(method: string, key: string, body?: string | Uint8Array, more = {}): Promise<Answer> {
    return send(
      this.#url + key,
      { ...this.#options, method, headers: { ...this.#headers, ...more } },
      body,
    )
  }

  async put(key: string, value: string | Uint8Array): Promise<number> {
    return (await this.send('PUT', key, value)).status
  }

  /** The value as text, or the status if that is not 200. */
  async get(key: string): Promise<string | number> {
    const { status, body } = await this.send('GET', key)
    return status === 200 ? String(body) : status
  }

  async untilHit(key: string): Promise<string> {
    return until(`a hit for ${key}`, async () => {
      const value = await this.get(key)
      return typeof value === 'string' ? value : undefined
    })
  }
}
