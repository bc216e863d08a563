/** Tests swarms over real links and partial blobs: concurrency, old peers, corrupt data, resumption and timeouts. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { MeshError } from '../../../src/base/errors.ts'
import {
  RangeUnsupportedError,
  SourceError,
  type BlobSource,
} from '../../../src/store/blob-source.ts'
import type { PartialBlob } from '../../../src/store/partial/partial-blobs.ts'
import {
  decodeCasFrame,
  encodeCasMessage,
  encodeData,
} from '../../../src/wire/blobs/cas-messages.ts'
import type { ChunkList } from '../../../src/wire/blobs/chunk-list.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { bytesOf, refOf, text, toArray } from '../../contract/blob-store.ts'
import { chunkListOf, until } from '../chunk-support.ts'
import { memoryChannels, never, StepClock, turnOver } from '../support.ts'
import { bytesIn, SwarmMesh, type MeshNode } from '../swarm-mesh.ts'

const MIB = 1024 * 1024
const WHOLE = bytesOf(8 * MIB, 3)
const REF = refOf(WHOLE)
const LIST = chunkListOf(WHOLE)

async function withOrigin(mesh: SwarmMesh, whole = WHOLE): Promise<MeshNode> {
  const origin = await mesh.add('origin')
  mesh.track((await origin.store.put(whole)).digest, origin)
  return origin
}

/** Returns a source that serves `bytes`, which may be corrupt, and records the requested ranges. */
function source(
  name: string,
  options: {
    readonly bytes?: Uint8Array
    readonly list?: ChunkList
    readonly kind?: 'peer' | 'mirror'
  } = {},
): BlobSource & { readonly asked: [number, number | undefined][] } {
  const { bytes = WHOLE, list, kind = 'peer' } = options
  const asked: [number, number | undefined][] = []
  return {
    name,
    kind,
    asked,
    async fetch(ref, { offsetBytes, lengthBytes = ref.size - offsetBytes }) {
      asked.push([offsetBytes, lengthBytes])
      const part = bytes.subarray(offsetBytes, offsetBytes + lengthBytes)
      return (async function* () {
        for (let at = 0; at < part.byteLength; at += 100_000) yield part.subarray(at, at + 100_000)
      })()
    },
    ...(list === undefined ? {} : { chunkList: async () => list }),
  }
}

const damaged = (at: number): Uint8Array => {
  const bytes = Buffer.from(WHOLE)
  bytes[at] = (bytes[at] ?? 0) ^ 0xff
  return bytes
}

test('swarm: eight concurrent downloaders get the blob, and the origin sends it once', async () => {
  // On a real clock, a slow disk looks like isolated peers, to which the origin rightly sends more.
  const clock = new StepClock()
  await using mesh = new SwarmMesh()
  const origin = await mesh.add('origin', { clock })
  mesh.track((await origin.store.put(WHOLE)).digest, origin)
  const nodes = await Promise.all(
    Array.from({ length: 8 }, (_, at) => mesh.add(`node ${at}`, { clock })),
  )
  const fetched = await clock.run(
    Promise.all(
      nodes.map((node) => node.fetcher.fetch(REF, { hints: origin.hints(node), signal: never })),
    ),
    1,
  )
  for (const node of nodes) assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert.deepEqual(fetched[0], { local: 0, peer: REF.size, mirror: 0 })
  const egress = origin.sentBytes() / REF.size
  assert(egress <= 1.1, `${egress} blobs`)
  // All swarms close once every node is complete.
  await clock.run(until(() => [origin, ...nodes].every(({ swarms }) => swarms.count === 0)))
})

test('swarm: the origin may leave once every chunk is on some peer', async () => {
  await using mesh = new SwarmMesh()
  const origin = await withOrigin(mesh)
  const nodes = await Promise.all(Array.from({ length: 4 }, (_, at) => mesh.add(`node ${at}`)))
  const fetching = Promise.all(
    nodes.map((node) => node.fetcher.fetch(REF, { hints: origin.hints(node), signal: never })),
  )
  const held = (chunk: number): boolean =>
    nodes.some(({ partials }) => partials.find(REF.digest)?.has(chunk) === true)
  await until(() => LIST.chunks.every((_, chunk) => held(chunk)))
  origin.kill()
  await fetching
  for (const node of nodes) assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
})

test('swarm: peers without swarms are ordinary sources', async () => {
  await using mesh = new SwarmMesh()
  const old = await mesh.add('old', { isOld: true })
  await old.store.put(WHOLE)
  mesh.track(REF.digest, old)
  const node = await mesh.add('node')
  const listed = source('has only the list', { bytes: new Uint8Array(), list: LIST })
  const none = { ...listed, fetch: async () => undefined }
  await node.fetcher.fetch(REF, { hints: [none, ...old.hints(node)], signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  // If no source has a chunk list, the blob is fetched in one piece.
  const other = await mesh.add('other')
  await other.fetcher.fetch(REF, { hints: old.hints(other), signal: never })
  assert.deepEqual(refOf(await bytesIn(other, REF)), REF)
})

test('swarm: a single source gets a few long, sequential range requests', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  const lone = source('lone', { list: LIST })
  await node.fetcher.fetch(REF, { hints: [lone], signal: never })
  assert(lone.asked.length <= 8, `${lone.asked.length} times`)
  const offsets = lone.asked.map(([offset]) => offset)
  assert.deepEqual(
    offsets,
    offsets.toSorted((a, b) => a - b),
  )
})

test('swarm: a peer without a swarm link is used as a plain source only if it has the whole blob', async () => {
  for (const hasAll of [true, false]) {
    await using mesh = new SwarmMesh()
    const mirror = source('mirror', { kind: 'mirror' })
    const node = await mesh.add('node', { mirrors: [mirror] })
    const http = source('http', { list: LIST })
    mesh.asPeer(http, {
      peerId: 'peer',
      hasAll,
      sources: [http],
      link: () => Promise.reject(new SourceError('failed', 'no route')),
    })
    await node.fetcher.fetch(REF, { hints: [http], signal: never })
    assert.deepEqual([http.asked.length > 0, mirror.asked.length > 0], [hasAll, !hasAll])
  }
})

test('swarm: a firewalled route to a peer is not retried for each range', async () => {
  await using mesh = new SwarmMesh()
  const origin = await mesh.add('origin')
  await origin.store.put(WHOLE)
  const node = await mesh.add('node')
  let tries = 0
  const closed = async (): Promise<undefined> => {
    tries++
    throw new SourceError('stalled', 'made no connection')
  }
  const http: BlobSource = { name: 'http', kind: 'peer', fetch: closed, chunkList: closed }
  const peer = origin.peer(node)
  const ways = { ...peer, sources: [http, ...peer.sources] }
  for (const way of ways.sources) mesh.asPeer(way, ways)
  await node.fetcher.fetch(REF, { hints: ways.sources, signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert.equal(tries, 1, 'only for the list of chunks')
})

test('swarm: several peers share the download, and mirrors are not used', async () => {
  await using mesh = new SwarmMesh()
  const mirror = source('mirror', { kind: 'mirror', list: LIST })
  const node = await mesh.add('node', { mirrors: [mirror] })
  const [a, b] = [source('a', { list: LIST }), source('b')]
  await node.fetcher.fetch(REF, { hints: [a, b], signal: never })
  assert(a.asked.length > 0 && b.asked.length > 0)
  assert.equal(mirror.asked.length, 0)
})

test('swarm: an aborted download is resumed', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  const first = source('first', { list: LIST })
  const leaving = new AbortController()
  const fetching = node.fetcher.fetch(REF, { hints: [first], signal: leaving.signal })
  const partial = (): PartialBlob | undefined => node.partials.find(REF.digest)
  await until(() => (partial()?.missingCount ?? Infinity) <= LIST.chunks.length / 2)
  leaving.abort(new Error('changed my mind'))
  await assert.rejects(fetching, /changed my mind/)
  await until(() => partial() === undefined)
  const second = source('second', { list: LIST })
  const { local, peer } = await node.fetcher.fetch(REF, { hints: [second], signal: never })
  assert(local >= REF.size / 4 && local + peer === REF.size, `${local} were here`)
  const askedBytes = second.asked.reduce((sum, [, length = 0]) => sum + length, 0)
  assert(askedBytes <= peer + 2 * MIB, `${askedBytes} asked for ${peer}`)
})

test('swarm: when the only source fails midway and recovers, only the remainder is fetched', async () => {
  await using mesh = new SwarmMesh()
  // On a real clock, a slow disk looks like a stalled source, and the blob is then fetched whole.
  const clock = new StepClock()
  const node = await mesh.add('node', { clock })
  const whole = source('laptop', { list: LIST })
  let failureCount = 0
  const laptop: BlobSource = {
    ...whole,
    fetch(ref, options) {
      // Two failures count as transient, and four as the loss of the source.
      if (options.offsetBytes === 0 || failureCount === 4) return whole.fetch(ref, options)
      failureCount++
      return Promise.reject(new SourceError('failed', 'connection reset'))
    },
  }
  await clock.run(node.fetcher.fetch(REF, { hints: [laptop], signal: never }))
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  const offsets = whole.asked.map(([offset]) => offset)
  assert.equal(offsets.lastIndexOf(0), 0, `asked from ${offsets.join(', ')}`)
})

test('swarm: only the changed chunks of a modified blob are fetched', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  await node.store.put(WHOLE)
  const next = Buffer.concat([
    WHOLE.subarray(0, 5 * MIB),
    text('inserted'),
    WHOLE.subarray(5 * MIB),
  ])
  const list = chunkListOf(next)
  const { local, peer } = await node.fetcher.fetch(refOf(next), {
    hints: [source('origin', { bytes: next, list })],
    signal: never,
  })
  assert(peer <= 2 * MIB && local + peer === next.byteLength, `${peer} bytes fetched`)
  assert.deepEqual(refOf(await bytesIn(node, refOf(next))), refOf(next))
})

test('swarm: the sender of a corrupt chunk is dropped, and banned once the whole blob verifies', async () => {
  await using mesh = new SwarmMesh()
  const origin = await withOrigin(mesh)
  const node = await mesh.add('node')
  const liar = source('liar', { bytes: damaged(2 * MIB), list: LIST })
  await node.fetcher.fetch(REF, { hints: [liar, ...origin.hints(node)], signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  // The source is banned only if the corrupt chunk was requested from it.
  const lied = liar.asked.some(([at, length = 0]) => at <= 2 * MIB && at + length > 2 * MIB)
  assert.equal(node.health.isBanned(liar, 0), lied)
})

test('swarm: if the only peer sends corrupt data, it is banned and a mirror is used', async () => {
  await using mesh = new SwarmMesh()
  const mirror = source('mirror', { kind: 'mirror' })
  const node = await mesh.add('node', { mirrors: [mirror] })
  const liar = source('liar', { bytes: damaged(2 * MIB), list: LIST })
  const { mirror: fromMirror } = await node.fetcher.fetch(REF, { hints: [liar], signal: never })
  assert(fromMirror > 0)
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert(node.health.isBanned(liar, 0))
})

for (const sendsRanges of [true, false])
  test(`swarm: an only source with a corrupt copy is banned and named in the error (ranges: ${sendsRanges})`, async () => {
    await using mesh = new SwarmMesh()
    const whole = source('mirror', { kind: 'mirror', bytes: damaged(2 * MIB), list: LIST })
    const mirror: BlobSource = {
      ...whole,
      fetch: (ref, range) =>
        sendsRanges || range.lengthBytes === undefined
          ? whole.fetch(ref, range)
          : Promise.reject(new RangeUnsupportedError()),
    }
    const node = await mesh.add('node', { mirrors: [mirror] })
    await assert.rejects(node.fetcher.fetch(REF, { signal: never }), {
      code: 'MESH0501',
      message: /mirror: sent wrong bytes/,
    })
    assert.equal(node.health.report(mirror, 0).wrong, 1)
    const receivedBytes = node.fetcher.totals.mirror
    assert(receivedBytes <= (sendsRanges ? 2 : 3) * REF.size, `${receivedBytes} bytes came`)
  })

test('swarm: a source that always fails within the first chunk is abandoned', async () => {
  const clock = new StepClock()
  await using mesh = new SwarmMesh()
  const flaky: BlobSource = {
    ...source('flaky', { kind: 'mirror', list: LIST }),
    fetch: async (_, { offsetBytes }) =>
      (async function* () {
        yield WHOLE.subarray(offsetBytes, offsetBytes + 1_000)
        throw new SourceError('failed', 'connection reset')
      })(),
  }
  const node = await mesh.add('node', { clock, mirrors: [flaky] })
  await assert.rejects(clock.run(node.fetcher.fetch(REF, { signal: never })), {
    code: 'MESH0501',
    message: /flaky: connection reset/,
  })
})

test('swarm: a source that sends a forged chunk list with matching data is banned, and honest sources are not', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  const other = damaged(2 * MIB)
  const forged = { ...chunkListOf(other), ...REF }
  const forger = source('forger', { bytes: other, list: forged })
  const honest = source('honest')
  await node.fetcher.fetch(REF, { hints: [forger, honest], signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert(node.health.isBanned(forger, 0))
  assert(!node.health.isBanned(honest, 0))
})

test('swarm: a chunk list with wrong digests bans only its source', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  const chunks = LIST.chunks.map((chunk, at) => ({ ...chunk, digest: sha256(`wrong ${at}`) }))
  const forger = source('forger', { bytes: new Uint8Array(), list: { ...LIST, chunks } })
  const honest = ['a', 'b', 'c'].map((name) => source(name))
  const none = { ...forger, fetch: async () => undefined }
  await node.fetcher.fetch(REF, { hints: [none, ...honest], signal: never })
  assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert(node.health.isBanned(forger, 0))
  for (const one of honest) assert(!node.health.isBanned(one, 0), one.name)
})

test('swarm: downloads complete although a member sends corrupt data', async () => {
  await using mesh = new SwarmMesh()
  const origin = await withOrigin(mesh)
  const liar = await mesh.add('liar')
  await liar.store.put(WHOLE)
  mesh.track(REF.digest, liar)
  let lies = 0
  liar.transform = (frame) => {
    const message = decodeCasFrame(frame)
    if (message?.type !== 'data') return frame
    lies++
    return encodeData(
      message.pieces.map((piece) => ({ ...piece, bytes: new Uint8Array(piece.bytes.byteLength) })),
    )
  }
  const nodes = await Promise.all(['a', 'b', 'c'].map((name) => mesh.add(name)))
  await Promise.all(
    nodes.map((node) => node.fetcher.fetch(REF, { hints: origin.hints(node), signal: never })),
  )
  for (const node of nodes) assert.deepEqual(refOf(await bytesIn(node, REF)), REF)
  assert(lies > 0)
})

test('swarm: requests to an unresponsive source are hedged', async () => {
  const clock = new StepClock()
  await using mesh = new SwarmMesh()
  const mirror = source('mirror', { kind: 'mirror', list: LIST })
  const node = await mesh.add('node', { clock, mirrors: [mirror] })
  const silent: BlobSource = {
    ...source('silent', { list: LIST }),
    fetch: (_, { signal }) =>
      new Promise((_resolve, reject) =>
        signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
      ),
  }
  const { mirror: fromMirror } = await clock.run(
    node.fetcher.fetch(REF, { hints: [silent], signal: never }),
    // Use small steps, because file I/O takes real time.
    1,
  )
  assert.equal(fromMirror, REF.size)
  // The unresponsive source's ranges are requested from the mirror before the stall timeout.
  assert(mirror.asked.length > 4 && clock.nowMs() < 30_000, `${clock.nowMs()} ms`)
})

test('swarm: a source without range support sends the remainder when other sources are unresponsive', async () => {
  // A source that sends from the start needs time to reach the missing bytes.
  for (const [givenBytes, skippingMs] of [
    [0, 0],
    [3 * MIB, 15_000],
  ] as const) {
    const clock = new StepClock()
    await using mesh = new SwarmMesh()
    const whole = source('whole', { kind: 'mirror' })
    const onlyWhole: BlobSource = {
      ...whole,
      fetch: async (ref, range) => {
        if (range.lengthBytes !== undefined) throw new RangeUnsupportedError()
        await new Promise<void>((resolve) => void clock.setTimer(skippingMs, resolve))
        return whole.fetch(ref, range)
      },
    }
    const silent: BlobSource = {
      ...source('silent', { kind: 'mirror', list: LIST }),
      fetch: async (_, { offsetBytes, signal }) =>
        (async function* () {
          if (offsetBytes < givenBytes) yield WHOLE.subarray(offsetBytes, givenBytes)
          await new Promise((_resolve, reject) =>
            signal.addEventListener('abort', () => reject(signal.reason), { once: true }),
          )
        })(),
    }
    const node = await mesh.add('node', { clock, mirrors: [silent, onlyWhole] })
    await clock.run(node.fetcher.fetch(REF, { signal: never }), 1)
    assert(clock.nowMs() < skippingMs + 2_000, `${clock.nowMs()} ms`)
    const { hits, broken } = node.health.report(onlyWhole, clock.nowMs())
    assert.deepEqual([hits, broken], [1, 0])
  }
})

test('swarm: a chunk list request to an unresponsive mirror times out quickly', async () => {
  const clock = new StepClock()
  await using mesh = new SwarmMesh()
  const silent: BlobSource = {
    ...source('silent', { kind: 'mirror' }),
    chunkList: () => new Promise(() => undefined),
  }
  const node = await mesh.add('node', {
    clock,
    mirrors: [silent, source('good', { kind: 'mirror' })],
  })
  await clock.run(node.fetcher.fetch(REF, { signal: never }), 10)
  assert(clock.nowMs() < 3_000, `${clock.nowMs()} ms`)
})

test('swarm: fetching an unavailable blob fails in bounded time, and the error names each source', async () => {
  const clock = new StepClock()
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node', { clock })
  const other = await mesh.add('other', { clock })
  mesh.track(REF.digest, other)
  const listed = { ...source('has only the list', { list: LIST }), fetch: async () => undefined }
  await assert.rejects(
    clock.run(node.fetcher.fetch(REF, { hints: [listed, ...other.hints(node)], signal: never })),
    { code: 'MESH0501', message: /has only the list: does not have it/ },
  )
  assert(clock.nowMs() < 60_000, `${clock.nowMs()} ms`)
})

test('swarm: a full disk fails with MESH0503, keeps received chunks, and blames no source', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  const lone = source('lone', { list: LIST })
  const open = node.partials.open.bind(node.partials)
  node.partials.open = async (ref, list) => {
    const partial = await open(ref, list)
    const write = partial.write.bind(partial)
    partial.write = async (chunk, bytes) => {
      if (partial.missingCount < list.chunks.length / 2) throw new MeshError('MESH0503', 'no room')
      return write(chunk, bytes)
    }
    return partial
  }
  await assert.rejects(node.fetcher.fetch(REF, { hints: [lone], signal: never }), {
    code: 'MESH0503',
  })
  assert(!node.health.isDoubtful(lone))
  node.partials.open = open
  assert((await node.fetcher.fetch(REF, { hints: [lone], signal: never })).local > REF.size / 4)
})

test('swarm: only the verified chunks of a partial blob are served', async () => {
  await using mesh = new SwarmMesh()
  const node = await mesh.add('node')
  await using partial = await node.partials.open(REF, LIST)
  const [first, second] = LIST.chunks
  assert(first !== undefined && second !== undefined)
  await partial.write(0, WHOLE.subarray(0, first.length))
  const asker = await mesh.add('asker')
  const { source: link } = await node.peer(asker).link(never)
  const read = async (offsetBytes: number, lengthBytes: number): Promise<Buffer | undefined> => {
    const pieces = await link.fetch(REF, { offsetBytes, lengthBytes, signal: never })
    return pieces && Buffer.concat(await toArray(pieces))
  }
  assert.deepEqual(await read(10, first.length - 20), WHOLE.subarray(10, first.length - 10))
  assert.equal(await read(second.offset, 100), undefined)
  assert.equal(await read(first.length - 10, 20), undefined)
})

test('swarm: a join with a mismatched chunk list is declined without closing the link', async () => {
  await using mesh = new SwarmMesh()
  const origin = await withOrigin(mesh)
  const [channel, remote] = memoryChannels()
  origin.open(channel, 'stranger')
  await remote.send(encodeCasMessage({ type: 'hello', v: 1, features: ['swarm'] }))
  const list = sha256('another list')
  await remote.send(
    encodeCasMessage({ type: 'join', ...REF, list, bitmap: new Uint8Array(LIST.chunks.length) }),
  )
  const types: (string | undefined)[] = []
  while (types.at(-1) !== 'leave')
    types.push(decodeCasFrame((await remote.receive()) ?? assert.fail())?.type)
  assert.deepEqual(types, ['hello', 'leave'])
  await until(() => origin.swarms.count === 0)
})

test('swarm: aborting a fetch stops the transfer', async () => {
  await using mesh = new SwarmMesh()
  // Twice the number of bytes that a link keeps in flight.
  const whole = bytesOf(16 * MIB, 4)
  const ref = refOf(whole)
  const origin = await withOrigin(mesh, whole)
  const node = await mesh.add('node')
  const leaving = new AbortController()
  const fetching = node.fetcher.fetch(ref, { hints: origin.hints(node), signal: leaving.signal })
  const partial = (): PartialBlob | undefined => node.partials.find(ref.digest)
  await until(() => (partial()?.missingCount ?? Infinity) < (partial()?.list.chunks.length ?? 0))
  leaving.abort(new SourceError('failed', 'left'))
  await assert.rejects(fetching, /left/)
  await until(() => origin.swarms.count === 0)
  const before = origin.sentBytes()
  for (let turn = 0; turn < 200; turn++) await turnOver()
  assert(origin.sentBytes() - before < MIB, 'a megabyte under way is not more')
  assert(origin.sentBytes() < ref.size / 2 + 8 * MIB)
})
