/**
 * Puts a binary cache with drawn faults before Nix alone, and before Nix with mesh. mesh must succeed whenever Nix does.
 * MESH_CACHE_SEEDS sets the number of seeds.
 */
import assert from 'node:assert/strict'
import type { IncomingMessage, ServerResponse } from 'node:http'
import { join } from 'node:path'
import { test } from 'node:test'
import { brotliCompressSync, gzipSync, zstdCompressSync } from 'node:zlib'
import { mapLimited } from '../../../src/io/async/map-limited.ts'
import { printNarInfo } from '../../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { Dice } from '../../sim/dice.ts'
import { serve } from '../../support/http-server.ts'
import { lacks, NEWER_NIX } from '../../support/needs.ts'
import { openMesh } from '../meshes.ts'
import { seedsOf } from '../../support/sample.ts'
import { make, UPSTREAM_KEY, type Made } from './archives.ts'
import { Nix, openNix } from './nix.ts'

const SEEDS = seedsOf(Number(process.env['MESH_CACHE_SEEDS'] ?? 16))
/** Nix alone pauses for minutes after a 429, or hangs. Such a cache counts as one that does not work for it. */
const ALONE_S = 15
const ENCODERS = { gzip: gzipSync, br: brotliCompressSync, zstd: zstdCompressSync }
const FAULTS = [408, 429, 500, 502, 503, 504, 'reset', 'cut', 'cut'] as const

function drawCache(seed: number) {
  const dice = new Dice(seed)
  const oneOf = <T>(all: readonly T[]): T => all[dice.between(0, all.length - 1)] ?? assert.fail()
  const drawFile = (faultsMax: number) => ({
    faults: Array.from({ length: dice.between(0, faultsMax) }, () => oneOf(FAULTS)),
    encoding: dice.chance(0.3) ? oneOf(['gzip', 'br', 'zstd'] as const) : undefined,
    ranges: oneOf([206, 206, 200, 'none'] as const),
  })
  return { narinfo: drawFile(2), archive: drawFile(4), isReversed: dice.chance(0.5) }
}
type Faults = ReturnType<typeof drawCache>['archive']

/** Each request meets the next fault, until none is left. */
function send(
  request: IncomingMessage,
  response: ServerResponse,
  whole: Buffer,
  how: Faults,
): void {
  const fault = request.method === 'GET' ? how.faults.shift() : undefined
  if (fault === 'reset') return void response.destroy()
  if (typeof fault === 'number') return void response.writeHead(fault, { 'retry-after': '1' }).end()
  const bytes = how.encoding === undefined ? whole : ENCODERS[how.encoding](whole)
  const asked = /^bytes=(\d+)-$/.exec(request.headers.range ?? '')?.[1]
  const first = how.ranges === 'none' ? 0 : Number(asked ?? 0)
  const body = bytes.subarray(first)
  response.writeHead(first > 0 && how.ranges === 206 ? 206 : 200, {
    'content-length': body.length,
    ...(how.ranges !== 'none' && { 'accept-ranges': 'bytes' }),
    ...(how.encoding && { 'content-encoding': how.encoding }),
    ...(first > 0 && { 'content-range': `bytes ${first}-${bytes.length - 1}/${bytes.length}` }),
  })
  if (fault === undefined) response.end(body)
  else response.write(body.subarray(0, body.length >> 1), () => response.destroy())
}

/** Serves each object with the faults of its seed. `plain` has the objects that they refer to. */
function openCache(drawn: ReadonlyMap<number, Made>, plain: readonly Made[]) {
  const files = new Map<string, (request: IncomingMessage, response: ServerResponse) => void>()
  const none: Faults = { faults: [], encoding: undefined, ranges: 206 }
  const add = (name: string, bytes: Buffer | string, how: Faults): void =>
    void files.set(`/${name}`, (request, response) =>
      send(request, response, Buffer.from(bytes), how),
    )
  add('nix-cache-info', 'StoreDir: /nix/store\n', none)
  for (const [seed, { info, archive }] of [...drawn, ...plain.map((one) => [0, one] as const)]) {
    const how = seed === 0 ? { narinfo: none, archive: none, isReversed: false } : drawCache(seed)
    const references = how.isReversed ? info.references.toReversed() : info.references
    add(`${hashPartOfPath(info.path)}.narinfo`, printNarInfo({ ...info, references }), how.narinfo)
    add(info.url, archive, how.archive)
  }
  return serve((request, response) => {
    const file = files.get(request.url ?? '')
    if (file === undefined) response.writeHead(404).end()
    else file(request, response)
  })
}

for (const [version, prefix, skip] of [
  ["Debian's Nix", '', lacks('xz')],
  ['the newest Nix', `${NEWER_NIX}:`, lacks('xz', 'a newer Nix')],
] as const)
  test(`nix: a faulty cache that works for ${version} works through mesh`, { skip }, async (t) => {
    await using mesh = await openMesh(t)
    if (openNix(t, mesh.directory) === undefined) return
    const plain = [await make('none', 10), await make('none', 10)]
    const references = plain.map(({ info }) => info.path).toSorted()
    const drawn = new Map<number, Made>()
    for (const seed of SEEDS)
      drawn.set(seed, await make(seed % 3 === 0 ? 'none' : 'xz', 400_000, undefined, references))
    using direct = await openCache(drawn, plain)
    using upstream = await openCache(drawn, plain)
    const args = ['--upstream', upstream.origin, '--upstream-key', UPSTREAM_KEY]
    const node = await mesh.start({ name: 'one', role: 'root,store', args })
    const settings = { substitute: 'true', 'trusted-public-keys': UPSTREAM_KEY }
    const env = { PATH: `${prefix}${process.env['PATH']}` }
    const substitute = (name: string, substituters: string, path: string, seconds: number) => {
      const nix = new Nix(join(mesh.directory, name), { ...settings, substituters })
      return nix.run('timeout', ['-sKILL', String(seconds), 'nix-store', '-r', path], env)
    }
    const failures: string[] = []
    const codes = await mapLimited([...drawn], 16, async ([seed, { info }]) => {
      const [alone, through] = await Promise.all([
        substitute(`alone-${seed}`, direct.origin, info.path, ALONE_S),
        substitute(`through-${seed}`, `${node.file.http}/nix`, info.path, 120),
      ])
      const told = `seed ${seed}: ${JSON.stringify(drawCache(seed))}\n${through.stderr}`
      if (alone.code === 0 && through.code !== 0) failures.push(told)
      return [alone.code, through.code]
    })
    const [alone = 0, through] = [0, 1].map((at) => codes.filter((one) => one[at] === 0).length)
    t.diagnostic(`of ${SEEDS.length} caches, ${alone} work for Nix, and ${through} through mesh`)
    assert.deepEqual(failures, [])
    assert(alone > 0)
  })
