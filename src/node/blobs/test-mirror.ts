/**
 * Implements `mesh mirror test`: probes a mirror's layout, range support, speed and content with real requests. The
 * findings are only reported; they do not affect how the node uses the mirror.
 */
import { request, type Dispatcher } from 'undici'
import { deadline, type Clock } from '../../base/clock.ts'
import { messageOf } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { formatSize, plural } from '../../base/units.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { SOURCE_CONNECT_TIMEOUT_MS } from '../../store/blob-source.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { openRedirectingAgent, withoutPassword } from '../../io/net/external-http.ts'
import { digestFromBytes, Hasher, type Digest } from '../../wire/core/digest.ts'
import type { MirrorTest, MirrorTestQuery } from '../../wire/blobs/mirrors.ts'

const TEST_MS = 30_000
/** Maximum size of a blob whose content is verified. */
const TEST_BLOB_BYTES_MAX = 64 * 1024 * 1024
/** Bytes downloaded from a blob that is too large to verify, to measure the speed. */
const SPEED_BYTES = 8 * 1024 * 1024
/** Maximum number of local blobs to look for on a mirror, per group: those sized to measure speed, and the rest. */
const SAMPLES_MAX = 8
const SAMPLE_BYTES_MAX = 1024 * 1024
const LOOKED_AT_MAX = 1_000
/** Minimum download size for a meaningful speed measurement. */
const RATED_BYTES_MIN = 64 * 1024
/** Inclusive byte range used to test Range requests. */
const TEST_RANGE = { first: 1, last: 4 } as const

interface Deps {
  readonly clock: Clock
  readonly random: Random
}

/** Tests one mirror, or all configured mirrors in sequence, since parallel tests would skew each other's speed. */
export async function testMirrors(
  deps: Deps & { readonly store: Pick<BlobStore, 'list'>; readonly urls: readonly string[] },
  query: MirrorTestQuery,
  signal: AbortSignal,
): Promise<MirrorTest[]> {
  const { digest } = query
  const samples = digest === undefined ? await samplesOf(deps.store) : [digest]
  const tests: MirrorTest[] = []
  for (const url of query.url === undefined ? deps.urls : [query.url])
    tests.push(await testMirror(deps, { url, samples, isExpected: digest !== undefined }, signal))
  return tests
}

async function samplesOf(store: Pick<BlobStore, 'list'>): Promise<Digest[]> {
  const rated: Digest[] = []
  const others: Digest[] = []
  let count = 0
  for await (const { digest, size } of store.list()) {
    const samples = size >= RATED_BYTES_MIN && size <= SAMPLE_BYTES_MAX ? rated : others
    const isFit = size > TEST_RANGE.last && size <= TEST_BLOB_BYTES_MAX
    if (isFit && samples.length < SAMPLES_MAX) samples.push(digest)
    if (rated.length >= SAMPLES_MAX || ++count >= LOOKED_AT_MAX) break
  }
  return [...rated, ...others]
}

interface Query {
  readonly url: string
  /** Blobs to look for; the first one found on the mirror is fetched. */
  readonly samples: readonly Digest[]
  /** Whether the user named the blob, so that its absence is a problem. */
  readonly isExpected: boolean
}

/** Tests one mirror. Mirror failures are reported in the result, not thrown. */
async function testMirror(deps: Deps, query: Query, signal: AbortSignal): Promise<MirrorTest> {
  using limit = deadline(
    deps.clock,
    TEST_MS,
    () => new Error(`the test took longer than ${TEST_MS / 1000} s`),
    signal,
  )
  const outward = openRedirectingAgent(query.url, { connectMs: SOURCE_CONNECT_TIMEOUT_MS })
  const trial = new Trial({ ...deps, outward }, query, limit.signal)
  try {
    await trial.run()
  } catch (error) {
    signal.throwIfAborted()
    trial.outcome.problems.push(messageOf(limit.signal.aborted ? limit.signal.reason : error))
  } finally {
    await outward.destroy()
  }
  return { ...trial.outcome, ok: trial.outcome.problems.length === 0 }
}

/** Hint for a 403, which object stores also return for a missing object if the caller may not list the bucket. */
const FORBIDDEN = 'the mirror lacks it, or does not let everybody read'

const LAYOUTS = {
  sharded: (digest: Digest) => `cas/sha256/${digest.slice(0, 2)}/${digest}`,
  flat: (digest: Digest) => `cas/${digest}`,
} as const
type Layout = keyof typeof LAYOUTS

interface TrialDeps extends Deps {
  readonly outward: Dispatcher
}

class Trial {
  readonly outcome: Omit<MirrorTest, 'ok'>
  readonly #deps: TrialDeps
  readonly #query: Query
  readonly #signal: AbortSignal

  constructor(deps: TrialDeps, query: Query, signal: AbortSignal) {
    this.#deps = deps
    this.#query = query
    this.#signal = signal
    this.outcome = {
      url: withoutPassword(query.url),
      layout: null,
      range: null,
      latencyMs: null,
      bytesPerS: null,
      blob: null,
      wrongBytes: false,
      problems: [],
      notes: [],
    }
  }

  async run(): Promise<void> {
    await this.#tryAbsent()
    let isRefused = true
    for (const digest of this.#query.samples)
      for (const layout of ['sharded', 'flat'] as const) {
        const { status, sizeBytes } = await this.#sizeAt(layout, digest)
        isRefused &&= status === 403
        if (sizeBytes === undefined) continue
        this.outcome.layout = layout
        const beginning = await this.#tryBytes(layout, digest, sizeBytes)
        if (beginning !== undefined) await this.#tryRange(layout, digest, beginning)
        return
      }
    const { isExpected, samples } = this.#query
    const isForbidden = isRefused && samples.length > 0
    if (isExpected)
      this.outcome.problems.push(
        isForbidden ? `answers 403 for the blob: ${FORBIDDEN}` : 'does not have the blob',
      )
    else if (this.outcome.problems.length === 0)
      this.outcome.notes.push(
        samples.length === 0
          ? 'was asked for no blob, for this node has none: name one with --cid CID'
          : isForbidden
            ? `answers 403 for ${plural(samples.length, 'blob')} of this node: ${FORBIDDEN}. Name a blob that it has with --cid CID`
            : `has none of ${plural(samples.length, 'blob')} of this node: it is empty or has others, or the URL is wrong. Name a blob that it has with --cid CID`,
      )
  }

  /** Requests a random digest, to detect servers that respond with 200 to every path. */
  async #tryAbsent(): Promise<void> {
    const digest = digestFromBytes(this.#deps.random.bytes(32))
    const startedAtMs = this.#deps.clock.nowMs()
    const response = await this.#request('GET', 'sharded', digest)
    this.outcome.latencyMs = this.#deps.clock.nowMs() - startedAtMs
    await response.body.dump()
    if (response.statusCode === 401)
      this.outcome.problems.push(
        'answers 401: it takes another user or password, or the URL has none',
      )
    else if (![403, 404, 410].includes(response.statusCode))
      this.outcome.problems.push(
        `answers ${response.statusCode}, not 404, for a blob that nobody has`,
      )
  }

  async #sizeAt(
    layout: Layout,
    digest: Digest,
  ): Promise<{ readonly status: number; readonly sizeBytes: number | undefined }> {
    const { statusCode: status, headers, body } = await this.#request('HEAD', layout, digest)
    await body.dump()
    const sizeBytes = status === 200 ? Number(headers['content-length'] ?? 0) : undefined
    return { status, sizeBytes }
  }

  /** Downloads the blob and returns its first bytes, or undefined if it is bad or too short for the range test. */
  async #tryBytes(layout: Layout, digest: Digest, sizeBytes: number): Promise<Buffer | undefined> {
    const isTooBig = sizeBytes > TEST_BLOB_BYTES_MAX
    const { clock } = this.#deps
    const startedAtMs = clock.nowMs()
    const response = await this.#request('GET', layout, digest)
    this.outcome.latencyMs = clock.nowMs() - startedAtMs
    const encoding = response.headers['content-encoding']
    if (response.statusCode !== 200 || encoding !== undefined) {
      this.outcome.problems.push(
        response.statusCode === 200
          ? `compresses what it sends (${String(encoding)}), although asked not to`
          : `has the blob, but answers ${response.statusCode} to GET`,
      )
      await response.body.dump()
      return undefined
    }
    const hasher = new Hasher()
    let beginning: Buffer = Buffer.alloc(0)
    let size = 0
    for await (const piece of response.body) {
      if (!(piece instanceof Uint8Array)) continue
      hasher.update(piece)
      size += piece.byteLength
      if (beginning.byteLength <= TEST_RANGE.last) beginning = Buffer.concat([beginning, piece])
      if (isTooBig && size >= SPEED_BYTES) break
      if (size > TEST_BLOB_BYTES_MAX)
        throw new Error(`sends more than ${TEST_BLOB_BYTES_MAX} bytes`)
    }
    const tookMs = Math.max(1, clock.nowMs() - startedAtMs)
    if (size >= RATED_BYTES_MIN) this.outcome.bytesPerS = Math.round((size * 1000) / tookMs)
    if (isTooBig) {
      this.outcome.notes.push(
        `has the blob, but its ${formatSize(sizeBytes)} were not compared: name one of at most ${formatSize(TEST_BLOB_BYTES_MAX)} for that`,
      )
      return beginning
    }
    this.outcome.blob = { digest, size }
    const sent = hasher.digest()
    if (sent === digest) return beginning.byteLength > TEST_RANGE.last ? beginning : undefined
    this.outcome.wrongBytes = true
    this.outcome.problems.push(`sends ${sent} as ${digest}`)
    return undefined
  }

  async #tryRange(layout: Layout, digest: Digest, beginning: Buffer): Promise<void> {
    const { first, last } = TEST_RANGE
    const response = await this.#request('GET', layout, digest, {
      range: `bytes=${first}-${last}`,
    })
    if (response.statusCode !== 206) {
      this.outcome.range = false
      await response.body.dump()
      return
    }
    const bytes = await collectBytes(response.body, TEST_BLOB_BYTES_MAX)
    this.outcome.range = beginning.subarray(first, last + 1).equals(bytes)
    if (!this.outcome.range) {
      this.outcome.wrongBytes = true
      this.outcome.problems.push('sends another part than the one that was asked for')
    }
  }

  #request(
    method: 'GET' | 'HEAD',
    layout: Layout,
    digest: Digest,
    headers: Readonly<Record<string, string>> = {},
  ): Promise<Dispatcher.ResponseData> {
    return request(new URL(LAYOUTS[layout](digest), withSlash(this.#query.url)), {
      method,
      dispatcher: this.#deps.outward,
      headers: { 'accept-encoding': 'identity', ...headers },
      signal: this.#signal,
    })
  }
}

const withSlash = (url: string): string => (url.endsWith('/') ? url : `${url}/`)
