/** The formats of Nix and Guix. Whatever a parser accepts has to be written back with the same meaning. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { systemClock } from '../../../src/base/clock.ts'
import { MeshError } from '../../../src/base/errors.ts'
import { openCacheIndex } from '../../../src/node/caches/cache-index.ts'
import { OWNER } from '../../wire/samples.ts'
import type { ServeDeps } from '../../../src/gateway/nix/session.ts'
import { serveNix } from '../../../src/gateway/nix/serve-session.ts'
import { NixObjects } from '../../../src/gateway/nix/nix-objects.ts'
import { FULL_RIGHTS } from '../../../src/nix/graphs/prove-derivations.ts'
import { UpstreamCacheClient } from '../../../src/nix/caches/upstreams.ts'
import { encodeClosure, readClosure } from '../../../src/nix/archives/closure.ts'
import { derivationPath } from '../../../src/nix/derivations/derivation-hash.ts'
import { fixedOutputPath } from '../../../src/nix/encoding/store-path.ts'
import { parseDerivation, printDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import { toMeshDerivation, NIX_BUILD_TIME_LIMITS } from '../../../src/nix/graphs/mesh-derivation.ts'
import { readNar } from '../../../src/nix/archives/nar-reader.ts'
import {
  encodeNarNumber,
  encodeNarString,
  blobStreamerOf,
  hashNar,
  streamNar,
} from '../../../src/nix/archives/nar.ts'
import { isSigned, parseNarInfo, printNarInfo } from '../../../src/nix/caches/narinfo.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import { blobReadFunctionOf } from '../../../src/store/read-blob.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import type { Dice } from '../../sim/dice.ts'
import { log, never, temporaryDirectory } from '../../store/support.ts'
import { mutated } from '../mutate.ts'
import { BYTES, machine, TEXT, type Started, type Target } from '../target.ts'

const VECTORS = join(import.meta.dirname, '../../nix/vectors')
const vectors = (folder: string, ending: string): Buffer[] =>
  readdirSync(join(VECTORS, folder))
    .filter((name) => name.endsWith(ending))
    .map((name) => readFileSync(join(VECTORS, folder, name)))
const PUBLIC_KEY = readFileSync(join(VECTORS, 'public.key'), 'utf8')
const LINK = { kind: 'symlink', target: 'x' } as const
const MESSAGE_CHARS_MAX = 4_096

async function* piecesOf(bytes: Uint8Array): AsyncGenerator<Uint8Array> {
  const step = Math.max(13, bytes.byteLength >> 4)
  for (let at = 0; at < bytes.byteLength; at += step) yield bytes.subarray(at, at + step)
}

/** Archives and the serve protocol consist of numbers and strings. Bytes are sent as they are. */
type Word = number | string | Buffer

const encoded = (words: readonly Word[]): Buffer =>
  Buffer.concat(
    words.map((word) =>
      typeof word === 'number'
        ? encodeNarNumber(word)
        : typeof word === 'string'
          ? encodeNarString(word)
          : word,
    ),
  )

/** Changes whole words, since nearly all changes of bytes are refused at the first length or padding. */
function mutatedWords(dice: Dice, sample: readonly Word[]): Uint8Array {
  if (dice.chance(0.15)) return mutated(dice, [encoded(sample)], BYTES)
  const words = [...sample]
  for (let count = dice.between(1, 2); count > 0; count--) {
    const at = dice.between(0, words.length - 1)
    const word = words[at] ?? 0
    if (dice.chance(0.2)) words.splice(at, dice.between(1, 3))
    else if (dice.chance(0.25)) words[at] = dice.pick(sample)
    else if (typeof word === 'number')
      words[at] = dice.pick([0, 1, word + 1, word + 8, 2 ** 31, 2 ** 52])
    else words[at] = Buffer.from(mutated(dice, [Buffer.from(word)], TEXT)).toString()
  }
  return encoded(words)
}

function checkRefusal(error: unknown): void {
  if (!(error instanceof MeshError)) throw error
  assert(error.message.length <= MESSAGE_CHARS_MAX, `a long message: ${error.message.slice(0, 99)}`)
}

const file = (...words: readonly string[]): string[] => ['(', 'type', 'regular', ...words, ')']
const directory = (entries: Readonly<Record<string, readonly string[]>>): string[] => [
  ...'( type directory'.split(' '),
  ...Object.entries(entries).flatMap(([name, node]) => [
    'entry',
    '(',
    'name',
    name,
    'node',
    ...node,
    ')',
  ]),
  ')',
]
const ARCHIVE = [
  'nix-archive-1',
  ...directory({
    a: file('contents', 'text'),
    b: directory({ c: file('executable', '', 'contents', ''), d: directory({}) }),
    é: '( type symlink target ../a )'.split(' '),
  }),
]

/** A node signs the hash of the archive that it read, and serves the one that it writes. */
async function checkArchive(bytes: Uint8Array): Promise<void> {
  await using store = openMemoryBlobStore()
  const entry = await readNar(piecesOf(bytes), store)
  const written = await hashNar(entry, blobStreamerOf(blobReadFunctionOf(store))).catch(
    (error: unknown) => assert.fail(String(error)),
  )
  assert.equal(written.sha256, sha256(bytes))
}

async function checkNarInfo(bytes: Uint8Array): Promise<void> {
  const info = parseNarInfo(Buffer.from(bytes).toString())
  if (info === undefined) throw new MeshError('MESH0210', 'this is no narinfo')
  isSigned(info, [PUBLIC_KEY])
  assert.deepEqual(parseNarInfo(printNarInfo(info)), info)
  const { entry, blobs } = encodeClosure(new Map([[info.path, { ...info, entry: LINK }]]))
  await assert.doesNotReject(
    readClosure(
      entry,
      async ({ digest }) => blobs.find(([ref]) => ref.digest === digest)?.[1] ?? assert.fail(),
    ),
  )
}

function checkDerivation(bytes: Uint8Array): void {
  const derivation = parseDerivation(Buffer.from(bytes).toString('latin1'), 'a.drv')
  const text = printDerivation(derivation)
  assert.doesNotThrow(() => assert.equal(printDerivation(parseDerivation(text, 'a.drv')), text))
  toMeshDerivation(derivation, {
    name: 'a',
    recipe: LINK,
    inputs: {},
    run: NIX_BUILD_TIME_LIMITS,
    where: 'a.drv',
  })
}

/** Uploads an object, asks for it in each way, and builds with it. */
function sessionFor(path: string): Word[] {
  const archive = encoded(ARCHIVE)
  const out = `/nix/store/${'z'.repeat(32)}-out`
  return [
    [0x390c9deb, 0x205],
    [9, path, '', sha256(archive), 1, path, 0, archive.byteLength, 0, 0, '', archive],
    [4, 1, ...ARCHIVE, 0x4558494e, path, 1, path, '', 0, 0],
    [1, 0, 0, 2, path, out],
    [6, 2, path, `${out}.drv!out`, 60, 60, 0, 0, 0],
    [2, 1, path],
    [7, 0, 1, path],
    [3, path],
    [8, `${out}.drv`, 1, 'out', out, '', '', 1, path, 'x86_64-linux', '/bin/sh', 1, '-c'],
    [2, 'out', out, 'requiredSystemFeatures', 'kvm', 60, 60, 0, 0, 0],
  ].flat()
}

const framed = (words: readonly Word[]): Word[] => [encoded(words).byteLength, ...words, 0]

function pathInfoOf(path: string, archive: readonly Word[], ...references: string[]): Word[] {
  const bytes = encoded(archive)
  return [path, '', sha256(bytes), references.length, ...references, 0, bytes.byteLength, 0, 0, '']
}

/** Uses each operation of the daemon protocol. */
function daemonSessionFor(path: string): Word[] {
  const hex = sha256(path)
  const out = fixedOutputPath('/nix/store', 'out', { algorithm: 'sha256', hex })
  const text = `Derive([("out","${out}","sha256","${hex}")],[],["${path}"],"x86_64-linux","/bin/sh",[],[])`
  const drv = derivationPath('/nix/store', 'out.drv', parseDerivation(text, 'out.drv'), text)
  const drvArchive = ['nix-archive-1', ...file('contents', text)]
  return [
    [0x6e697863, 0x126, 0, 0],
    [39, ...pathInfoOf(path, ARCHIVE), 0, 0, ...framed([encoded(ARCHIVE)])],
    [44, 0, 0, ...framed([1, ...pathInfoOf(drv, drvArchive, path), ...drvArchive])],
    [1, path, 10, path, 11, path, 26, path, 38, path, 41, drv],
    [31, 2, path, out, 0],
    [40, 2, `${drv}!out`, out],
    [9, 1, `${drv}!*`, 0],
    [46, 2, `${drv}!out`, path, 0],
    [36, drv, 1, 'out', out, '', '', 1, path, 'x86_64-linux', '/bin/sh', 1, '-c', 1, 'out', out, 0],
    [7, 'name', 'text:sha256', 0, 0, ...framed(['text'])],
    [20],
  ].flat()
}

/** A node without peers, upstream caches or workers. */
async function startServer(wordsFor: (path: string) => Word[], expected: RegExp): Promise<Started> {
  const stack = new AsyncDisposableStack()
  const clock = systemClock()
  const store = stack.use(openMemoryBlobStore())
  const objects = new NixObjects({
    store,
    index: stack.use(
      await openCacheIndex(
        { clock, log, signer: OWNER },
        { data: stack.use(temporaryDirectory()).path },
      ),
    ).objects,
    upstreams: stack.use(new UpstreamCacheClient({ clock, log }, { urls: [], keys: [] })),
    isStrict: false,
    isRoot: true,
    revokedSince: () => undefined,
    ask: async () => ({ objects: [] }),
    clock,
    sizeAtEndpoints: async () => undefined,
    mayFetchLater: async () => false,
    obtain: async () => undefined,
    obtainBlob: async () => undefined,
    announce: () => undefined,
    kept: { received: () => undefined, receivedOf: () => undefined, of: () => undefined },
    unpack: () => assert.fail('no archive is kept'),
    assemble: ({ entry }, pour, take) => streamNar(entry, pour, take),
    fetchNar: () => assert.fail('there is no upstream cache'),
  })
  const deps: ServeDeps = {
    keep: () => undefined,
    clock,
    store,
    objects,
    sign: () => 'key:signature',
    rootAbsence: async () => undefined,
    rights: async () => FULL_RIGHTS,
    prove: async () => ({ unknown: [] }),
    build: () => Promise.reject(new Error('there is no worker')),
    dryRun: () => Promise.reject(new Error('there is no root')),
    // Other nodes have to read what this one announces.
    async announce(report) {
      for (const { closure } of report.objects)
        assert(await objects.read(closure, never), 'an unreadable closure')
      return { discarded: [] }
    },
  }
  const serve = async (bytes: Uint8Array): Promise<string> => {
    let answer = ''
    const write = async (piece: Uint8Array): Promise<void> =>
      void (answer += Buffer.from(piece).toString('latin1'))
    await serveNix(deps, { input: piecesOf(bytes), write, tell: () => undefined, signal: never })
    return answer
  }
  const pathOf = (number: number): string => `/nix/store/${String(number).padStart(32, '0')}-a`
  assert.match(await serve(encoded(wordsFor(pathOf(0)))), expected)
  return {
    async play(dice) {
      await serve(mutatedWords(dice, wordsFor(pathOf(dice.between(1, 2 ** 30))))).catch(
        checkRefusal,
      )
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
}

export const NIX: readonly Target[] = [
  {
    name: 'nar',
    form: BYTES,
    samples: [encoded(ARCHIVE)],
    run: checkArchive,
  },
  machine('nar-words', (dice) => checkArchive(mutatedWords(dice, ARCHIVE)).catch(checkRefusal)),
  {
    name: 'narinfo',
    form: TEXT,
    samples: [...vectors('narinfo', '.narinfo'), ...vectors('guix', 'narinfo.txt')],
    run: checkNarInfo,
  },
  {
    name: 'drv',
    form: TEXT,
    samples: [...vectors('drv', '.drv'), ...vectors('guix', '.drv.txt')],
    run: checkDerivation,
  },
  {
    name: 'nix-serve',
    start: () => startServer(sessionFor, /nix-archive-1.*there is no worker/s),
    isStore: true,
  },
  {
    name: 'nix-daemon',
    start: () =>
      startServer(
        daemonSessionFor,
        /key:signature.*nix-archive-1(?:.*there is no worker){3}.*AddToStore.*CollectGarbage/s,
      ),
    isStore: true,
  },
]
