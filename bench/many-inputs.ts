/** An action of the Remote Execution API with very many inputs, sent as Bazel sends it. Bazel's own time is left out. */
import assert from 'node:assert/strict'
import { encode, Message, set } from '../src/gateway/grpc/protobuf.ts'
import * as m from '../src/gateway/reapi/messages.ts'
import { refOfBytes } from '../src/wire/core/digest.ts'
import { CAS, type RemoteClient } from '../test/gateway/reapi/remote-client.ts'
import { timed } from './subject.ts'
import * as proto from '../src/gateway/reapi/fields.ts'

const DIRECTORIES = 500
const FILES = 100
export const INPUTS = DIRECTORIES * FILES
const BLOBS_PER_BATCH = 2_000

export class ManyInputs {
  readonly #client: RemoteClient
  /** Blobs by hash. */
  readonly #blobs = new Map<string, { readonly digest: Uint8Array; readonly data: Uint8Array }>()
  readonly #toolchain: Uint8Array
  #runCount = 0

  constructor(client: RemoteClient) {
    this.#client = client
    const numbered = (count: number, digestOf: (at: number) => Uint8Array): Uint8Array[] =>
      Array.from({ length: count }, (_, at) => node(String(at).padStart(3, '0'), digestOf(at)))
    const directories = numbered(DIRECTORIES, (directory) => {
      const files = numbered(FILES, (file) => this.#add(Buffer.from(`${directory} ${file}\n`)))
      return this.#add(encode(set(proto.DIRECTORY.files, files)))
    })
    this.#toolchain = this.#add(encode(set(proto.DIRECTORY.directories, directories)))
  }

  /** Runs a new command on all the files plus one containing `source`. Returns the elapsed milliseconds. */
  run(source: string): Promise<number> {
    const root = this.#add(
      encode(
        set(proto.DIRECTORY.files, [node('source', this.#add(Buffer.from(source)))]),
        set(proto.DIRECTORY.directories, [node('tools', this.#toolchain)]),
      ),
    )
    const digests = [...this.#blobs.values()].map(({ digest }) => digest)
    const question = encode(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, digests))
    return timed(async () => {
      await this.#uploadMissing(question)
      const { outputs, message } = await this.#client.run(
        `cat tools/499/099 source > o # ${++this.#runCount}`,
        { outputs: ['o'], action: [set(proto.ACTION.inputRootDigest, root)] },
      )
      assert.equal(outputs['o'], `499 99\n${source}`, message)
    })
  }

  #add(data: Uint8Array): Uint8Array {
    const ref = refOfBytes(data)
    const digest = m.digestMessage(ref)
    this.#blobs.set(ref.digest, { digest, data })
    return digest
  }

  async #uploadMissing(question: Uint8Array): Promise<void> {
    const { grpc } = this.#client
    const [answer = encode()] = (await grpc.call(`${CAS}/FindMissingBlobs`, question)).messages
    const missing = new Message(answer)
      .get(proto.FIND_MISSING_BLOBS_RESPONSE.missingBlobDigests)
      .flatMap((digest) => this.#blobs.get(m.blobRefOfDigest(digest).digest) ?? [])
      .map(({ digest, data }) =>
        encode(
          set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.digest, digest),
          set(proto.BATCH_UPDATE_BLOBS_REQUEST_REQUEST.data, data),
        ),
      )
    while (missing.length > 0) {
      const batch = encode(
        set(proto.BATCH_UPDATE_BLOBS_REQUEST.requests, missing.splice(0, BLOBS_PER_BATCH)),
      )
      assert.equal((await grpc.call(`${CAS}/BatchUpdateBlobs`, batch)).status, 0)
    }
  }
}

/** A `FileNode` and a `DirectoryNode` have the same numbers for these fields. */
const node = (name: string, digest: Uint8Array): Uint8Array =>
  encode(set(proto.FILE_NODE.name, name), set(proto.FILE_NODE.digest, digest))
