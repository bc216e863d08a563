/** Files that clients of the Remote Asset API have the mesh download. */
import assert from 'node:assert/strict'
import { createHash } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { writeFile } from 'node:fs/promises'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { encode, Message, set } from '../../../src/gateway/grpc/protobuf.ts'
import { STATUS } from '../../../src/gateway/grpc/status.ts'
import { downloadMethods } from '../../../src/gateway/reapi/downloads.ts'
import { blobRefOfDigest } from '../../../src/gateway/reapi/messages.ts'
import type { GatewayRequestApi } from '../../../src/gateway/requests.ts'
import { Submission } from '../../../src/wire/api/api.ts'
import { refOfBytes, sha256, type Digest } from '../../../src/wire/core/digest.ts'
import { openClient } from './grpc-client.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import * as proto from '../../../src/gateway/reapi/fields.ts'

const PATH = '/build.bazel.remote.asset.v1.Fetch/FetchBlob'
const URL = 'https://example.org/a/x.tar.gz?raw=1'
const FILE = refOfBytes(Buffer.from('the file'))
const OTHER = sha256(Buffer.from('that of another system'))

/** A mesh whose workers find `FILE` at every URL. */
class Mesh {
  readonly asked: (readonly [name: string, Digest | undefined])[] = []
  /** URLs that this node downloaded itself. */
  readonly downloaded: string[] = []
  readonly stored = new Set<Digest>()

  readonly requests: GatewayRequestApi = {
    submit: async (_id, submission) => {
      const [source] = Submission.parse(submission).graph.derivations
      this.asked.push([source?.name ?? '', source?.fetch?.sha256])
    },
    submitPart: () => assert.fail(),
    cancel: () => assert.fail(),
    ask: () => assert.fail(),
    events: (id) => this.#events(id),
    log: () => assert.fail(),
    announce: () => assert.fail(),
  }

  async *#events(id: string): AsyncGenerator<string> {
    const [name = '', digest] = this.asked.at(-1) ?? []
    const isRight = digest === FILE.digest
    const at = new Date(0).toISOString()
    const failure = { code: 'MESH0407', message: 'another sha256', name, job: 'j-1' }
    const request = {
      id,
      name,
      user: 'ann',
      state: isRight ? 'done' : 'failed',
      accepted: 'owned',
      owner: 'root',
      detachable: true,
      submittedAt: at,
      endedAt: at,
      counts: { total: 1, built: 1, cached: 0, failed: 0, cancelled: 0, running: 0, waiting: 0 },
      outputs: isRight ? { [name]: { out: { kind: 'file', ...FILE, executable: false } } } : {},
      failures: isRight ? [] : [{ ...failure, logTail: '', node: 'w1' }],
      bytes: { peer: 0, mirror: 0, local: 0, root: 0 },
      wallMs: 0,
      serialMs: 0,
      ranLocally: 0,
      exit: 0,
      replicas: null,
      notices: [],
    }
    yield JSON.stringify({ type: 'end', at, request })
  }

  async fetch(...hashes: readonly string[]) {
    const methods = downloadMethods({
      clock: new ManualClock(),
      random: systemRandom(),
      fetch: async (urls, path) => {
        this.downloaded.push(...urls)
        await writeFile(path, 'the file')
        return undefined
      },
      store: {
        sizeOf: async (digest) => (this.stored.has(digest) ? FILE.size : undefined),
        putFile: async (path) => {
          const ref = refOfBytes(readFileSync(path))
          this.stored.add(ref.digest)
          return ref
        },
      },
      obtainAll: async (entries) => {
        for (const entry of entries) if (entry.kind === 'file') this.stored.add(entry.digest)
      },
      clientOf: () => ({ requests: this.requests, isRemote: false }),
    })
    await using client = await openClient(new Map(methods))
    const checksum = encode(
      set(proto.QUALIFIER.name, 'checksum.sri'),
      set(proto.QUALIFIER.value, hashes.join(' ')),
    )
    const { status, text, messages } = await client.call(
      PATH,
      encode(
        set(proto.FETCH_BLOB_REQUEST.uris, [URL]),
        set(proto.FETCH_BLOB_REQUEST.qualifiers, [checksum]),
      ),
    )
    const [answer] = messages
    const digest = answer && new Message(answer).get(proto.FETCH_BLOB_RESPONSE.blobDigest)
    return { status, text, ref: digest && blobRefOfDigest(digest) }
  }
}

const sri = (digest: Digest): string => `sha256-${Buffer.from(digest, 'hex').toString('base64')}`

test('reapi: a worker downloads a file once, and later requests find it in the store', async () => {
  const mesh = new Mesh()
  const first = await mesh.fetch(sri(FILE.digest))
  assert.deepEqual([first.status, first.ref], [STATUS.ok, FILE])
  assert.deepEqual(mesh.asked, [['x.tar.gz', FILE.digest]])
  assert(mesh.stored.has(FILE.digest))
  assert.deepEqual((await mesh.fetch(sri(OTHER), sri(FILE.digest))).ref, FILE)
  assert.equal(mesh.asked.length, 1)
})

test('reapi: a download succeeds if any of its hashes matches', async () => {
  const mesh = new Mesh()
  assert.deepEqual((await mesh.fetch('sha1-AAAA', sri(OTHER), sri(FILE.digest))).ref, FILE)
  const wrong = await new Mesh().fetch(sri(OTHER))
  assert.deepEqual(
    [wrong.status, wrong.text],
    [STATUS.failedPrecondition, 'MESH0407: another sha256'],
  )
})

test('reapi: a file without a sha256 is downloaded locally and checked against its other hashes', async () => {
  const mesh = new Mesh()
  const sha1 = createHash('sha1').update('the file').digest('base64')
  for (const hashes of [[], [`sha1-${sha1}`]]) {
    assert.deepEqual((await mesh.fetch(...hashes)).ref, FILE)
    assert(mesh.stored.delete(FILE.digest))
  }
  const { status, text } = await mesh.fetch('sha1-AAAA')
  assert.equal(status, STATUS.failedPrecondition)
  assert.match(text, /^MESH0407: .*: sha1 is [0-9a-f]{40}, declared is 000000$/)
  assert.deepEqual(mesh.downloaded, [URL, URL, URL])
  assert.deepEqual(mesh.asked, [])
})
