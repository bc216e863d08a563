/** Tests subtly malformed inputs that could make a node sign or serve data different from what it read. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { parseDerivation } from '../../src/nix/derivations/derivation-text.ts'
import { toMeshDerivation, NIX_BUILD_TIME_LIMITS } from '../../src/nix/graphs/mesh-derivation.ts'
import { readVerifiedNar } from '../../src/nix/archives/nar-reader.ts'
import { encodeNarString } from '../../src/nix/archives/nar.ts'
import { parseNarInfo } from '../../src/nix/caches/narinfo.ts'
import { openMemoryBlobStore } from '../support/memory-blob-store.ts'
import { sha256 } from '../../src/wire/core/digest.ts'

const BASE = `${'0'.repeat(32)}-a`

test('nar: an archive with the wrong size or a file without contents is rejected', async () => {
  await using store = openMemoryBlobStore()
  const read = (words: readonly string[], moreBytes: number): Promise<unknown> => {
    const bytes = Buffer.concat(
      ['nix-archive-1', '(', 'type', 'regular', ...words, ')'].map(encodeNarString),
    )
    const nar = { sha256: sha256(bytes), sizeBytes: bytes.byteLength + moreBytes }
    return readVerifiedNar(Readable.from([bytes]), store, { nar, where: 'a' })
  }
  await read(['contents', ''], 0)
  await assert.rejects(read(['contents', ''], 8), { message: 'a has 112 bytes, expected 120' })
  await assert.rejects(read([], 0), { code: 'MESH0210' })
})

test('narinfo: references must be store paths, and long runs of spaces are parsed in one pass', () => {
  const referencesOf = (text: string) =>
    parseNarInfo(
      `StorePath: /nix/store/${BASE}\nURL: u\nNarHash: sha256:${sha256('')}\nNarSize: 8\nReferences: ${text}\n`,
    )?.references
  assert.equal(referencesOf(`${BASE}${' '.repeat(1_000_000)}${BASE}2 ${BASE}`)?.length, 2)
  assert.equal(referencesOf('../etc'), undefined)
})

test('drv: structured attributes that are not a JSON object fail with MESH0201', () => {
  const given = {
    name: 'a',
    recipe: { kind: 'symlink', target: 'x' },
    inputs: {},
    run: NIX_BUILD_TIME_LIMITS,
    where: 'a.drv',
  } as const
  for (const json of ['{', '[]']) {
    const text = `Derive([("out","/nix/store/${BASE}","","")],[],[],"x86_64-linux","/bin/sh",[],[("__json","${json}")])`
    assert.throws(() => toMeshDerivation(parseDerivation(text, 'a.drv'), given), {
      code: 'MESH0201',
    })
  }
})
