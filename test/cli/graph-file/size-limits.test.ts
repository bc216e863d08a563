/** Oversized input is rejected early, without reading past the limit. */
import assert from 'node:assert/strict'
import { linkSync, mkdirSync, truncateSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { defineGraph } from '../../../src/cli/api.ts'
import { composeTree } from '../../../src/client/upload/compose-tree.ts'
import { parseJsonText } from '../../../src/cli/graph-file/json.ts'
import type { ParsedFile } from '../../../src/cli/graph-file/parsed-file.ts'
import { parseDescription } from '../../../src/cli/graph-file/parse-description.ts'
import { planGraph } from '../../../src/cli/graph-file/plan.ts'
import { parseToml } from '../../../src/cli/graph-file/toml.ts'
import { openDrvGraphSource } from '../../../src/cli/nix-graph/nix-graph-source.ts'
import { Upload } from '../../../src/client/upload/upload.ts'
import { walk } from '../../../src/files/walk.ts'
import { METADATA_FILE_BYTES_MAX } from '../../../src/nix/archives/closure.ts'
import { OBJECT_BYTES_MAX } from '../../../src/wire/codec/cbor.ts'
import { DERIVATIONS_MAX } from '../../../src/wire/jobs/derivation.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { encodeTree, TREE_DEPTH_MAX, type Entry } from '../../../src/wire/core/tree.ts'
import { fileEntry } from '../../scheduler/samples.ts'
import { temporaryDirectory } from '../../store/support.ts'
import { GRAPH_DERIVATIONS_MAX } from '../../../src/wire/jobs/graph-pieces.ts'

const names = (count: number): string[] => Array.from({ length: count }, (_, at) => `d${at}`)
const toml = (count: number): string =>
  `mesh = 1\n${names(count)
    .map((name) => `[derivation.${name}]\nbuilder = "/bin/sh"\n`)
    .join('')}`
const generated = (value: unknown): ParsedFile => ({
  name: 'f.ts',
  value,
  positions: { find: () => undefined },
  lines: [],
})
const TOO_MANY = { code: 'MESH0210', message: /more than 250000 derivations, the limit is 250000/ }

test('limits: a file with as many derivations as one message holds is parsed with their line numbers', () => {
  const parsedFile = parseToml('f', toml(DERIVATIONS_MAX))
  const plan = planGraph(parsedFile, parseDescription(parsedFile), {
    attributes: [],
    system: 'any',
  })
  assert.equal(plan.derivations.length, DERIVATIONS_MAX)
  assert.equal(plan.derivations.at(-1)?.where, 'f:40000:13')
})

test('limits: parsing stops at the first derivation over the limit', () => {
  const rest = '[sources.one]\nthis is no TOML'
  assert.throws(() => parseToml('f', toml(GRAPH_DERIVATIONS_MAX) + rest), {
    ...TOO_MANY,
    where: 'f:500002:10',
  })
  const entries = names(GRAPH_DERIVATIONS_MAX + 1).map((name) => `"${name}": {},\n`)
  assert.throws(() => parseJsonText('f', `{"derivation": {\n${entries.join('')} no JSON`), {
    ...TOO_MANY,
    where: 'f:250002:1',
  })
})

test('limits: a generator is stopped at the first derivation over the limit', () => {
  let count = 0
  const endless = (): unknown =>
    defineGraph((graph) => {
      for (; ; count++) graph.derivation(`d${count}`, { builder: '/bin/sh' })
    })
  assert.throws(endless, TOO_MANY)
  assert.equal(count, GRAPH_DERIVATIONS_MAX)
})

test("limits: a generated graph's size is checked before any of its derivations is read", () => {
  const unread = (count: number): object => {
    const entry = { enumerable: true, get: (): never => assert.fail('an entry was read') }
    return Object.defineProperties({}, Object.fromEntries(names(count).map((one) => [one, entry])))
  }
  assert.throws(() => parseDescription(generated({ derivation: unread(250_001) })), {
    code: 'MESH0210',
    message: 'the file has 250001 derivations, the limit is 250000',
  })
  const value = { derivation: { a: { inputs: unread(10_001) } } }
  assert.throws(() => parseDescription(generated(value)), {
    code: 'MESH0211',
    message: '[derivation.a]: inputs has 10001 entries, the limit is 10000',
  })
})

test('limits: a very long string in JSON is a bad value, not an internal error', () => {
  const value = { mesh: 1, derivation: { a: { builder: 'x'.repeat(12_000_000) } } }
  assert.throws(() => parseDescription(parseJsonText('f', JSON.stringify(value))), {
    code: 'MESH0203',
    message: /expected at most 4096/,
  })
})

test('limits: too many or oversized Nix derivations are rejected without being read', () => {
  const missing = names(GRAPH_DERIVATIONS_MAX + 1).map((name) => `/nowhere/${name}.drv`)
  assert.throws(() => openDrvGraphSource(missing), {
    code: 'MESH0210',
    message: /has 250001 deriv/,
  })
  using place = temporaryDirectory()
  const file = join(place.path, 'large.drv')
  writeFileSync(file, '')
  truncateSync(file, 10 * METADATA_FILE_BYTES_MAX)
  assert.throws(() => openDrvGraphSource([file]), { code: 'MESH0211', message: /671088640 bytes/ })
})

test('limits: a directory whose listing is too long is refused before a file is read', () => {
  using place = temporaryDirectory()
  const [empty, directory] = [join(place.path, 'empty'), join(place.path, 'wide')]
  writeFileSync(empty, '')
  mkdirSync(directory)
  const entry: Entry = { kind: 'file', digest: sha256(''), size: 0, executable: false }
  const nameOf = (at: number): string => String(at).padStart(250, '0')
  const bytesOf = (count: number): number =>
    encodeTree(Array.from({ length: count }, (_, at) => ({ name: nameOf(at), entry }))).byteLength
  const fitting = Math.floor((OBJECT_BYTES_MAX - bytesOf(0) - 2) / (bytesOf(2) - bytesOf(1)))
  const firstRead = (): unknown => walk(directory).find((step) => step !== undefined)?.kind
  for (let at = 0; at < fitting; at++) linkSync(empty, join(directory, nameOf(at)))
  assert.equal(firstRead(), 'files')
  for (let at = fitting; at < 1.05 * fitting; at++) linkSync(empty, join(directory, nameOf(at)))
  assert.throws(firstRead, { code: 'MESH0210', message: /has a listing of more than 4194304/ })
})

test('limits: a tree composed from paths respects the maximum depth', () => {
  const compose = (depth: number): Entry =>
    composeTree(new Upload(), new Map([[`${'d/'.repeat(depth - 1)}f`, fileEntry('f')]]))
  assert.equal(compose(TREE_DEPTH_MAX).kind, 'dir')
  assert.throws(() => compose(TREE_DEPTH_MAX + 1), { code: 'MESH0210', message: /depth of 129/ })
})
