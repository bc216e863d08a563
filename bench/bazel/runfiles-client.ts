/** Sends tests that share a tree of runfiles, with the calls that Bazel makes. Bazel's own time is left out. */
import assert from 'node:assert/strict'
import { readdirSync, readFileSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { encode, Message, set } from '../../src/gateway/grpc/protobuf.ts'
import * as proto from '../../src/gateway/reapi/fields.ts'
import { blobRefOfDigest, digestMessage } from '../../src/gateway/reapi/messages.ts'
import { mapLimited } from '../../src/io/async/map-limited.ts'
import { refOfBytes } from '../../src/wire/core/digest.ts'
import { CAS, type RemoteClient } from '../../test/gateway/reapi/remote-client.ts'

const MODULES = join(import.meta.dirname, '../../node_modules')
/** Larger files, such as Node itself, would measure the cost of bytes instead of the cost of files. */
const FILE_BYTES_MAX = 64 * 1024
/** Bazel's defaults: messages of 1 MiB, and 100 calls on a connection. */
const DIGESTS_PER_LOOKUP = 14_000
const UPLOADS_AT_ONCE = 100

export class RunfilesClient {
  readonly #client: RemoteClient
  readonly #blobs = new Map<string, () => Uint8Array>()
  readonly #digests: Uint8Array[] = []
  readonly #modules: Uint8Array
  #filesLeft: number
  #lastFile = { path: '', hash: '' }
  #sentCount = 0
  #runCount = 0

  /** Takes the files from this checkout's packages. Each repetition of them has other names and contents. */
  constructor(client: RemoteClient, fileCount: number) {
    this.#client = client
    this.#filesLeft = fileCount
    const names = readdirSync(MODULES).filter((name) => !name.startsWith('.'))
    const packages: Uint8Array[] = []
    for (let copy = 10; this.#filesLeft > 0; copy++)
      for (const name of names)
        if (this.#filesLeft > 0) packages.push(node(`${copy}-${name}`, this.#scan(name, copy)))
    this.#modules = this.#directory([], packages)
  }

  /** Runs a new target. Like Bazel within one build, it looks up only the blobs that it has not sent yet. */
  async run(): Promise<void> {
    const target = `test${++this.#runCount}`
    const own = this.#add(() => Buffer.from(target))
    const runfiles = `bazel-out/k8-fastbuild/bin/app/${target}.runfiles/_main`
    const root = runfiles
      .split('/')
      .reduceRight(
        (below, name) => this.#directory([], [node(name, below)]),
        this.#directory([node('test.js', own)], [node('node_modules', this.#modules)]),
      )
    await this.#uploadMissing(this.#digests.slice(this.#sentCount))
    this.#sentCount = this.#digests.length
    const { path, hash } = this.#lastFile
    const log = `bazel-out/k8-fastbuild/testlogs/app/${target}/test.log`
    const { outputs, message, stderr } = await this.#client.run(
      `(cd ${runfiles} && cat test.js && sha256sum <'node_modules/${path}') >${log}`,
      { outputs: [log], action: [set(proto.ACTION.inputRootDigest, root)] },
    )
    assert.equal(outputs[log], `${target}${hash}  -\n`, message + stderr)
  }

  /** Bazel does this at the start of each build, and Bazel 4 for each action. */
  lookUpAll(): Promise<void> {
    return this.#uploadMissing(this.#digests)
  }

  #scan(directory: string, copy: number): Uint8Array {
    const [files, directories]: [Uint8Array[], Uint8Array[]] = [[], []]
    for (const entry of readdirSync(join(MODULES, directory), { withFileTypes: true })) {
      if (this.#filesLeft === 0) break
      const path = join(directory, entry.name)
      if (entry.isDirectory()) directories.push(node(entry.name, this.#scan(path, copy)))
      if (!entry.isFile() || statSync(join(MODULES, path)).size > FILE_BYTES_MAX) continue
      const digest = this.#add(() =>
        Buffer.concat([readFileSync(join(MODULES, path)), Buffer.from(`// ${copy}\n`)]),
      )
      files.push(node(entry.name, digest))
      this.#lastFile = { path: `${copy}-${path}`, hash: new Message(digest).get(proto.DIGEST.hash) }
      this.#filesLeft--
    }
    return this.#directory(files, directories)
  }

  #directory(files: readonly Uint8Array[], directories: readonly Uint8Array[]): Uint8Array {
    const bytes = encode(
      set(proto.DIRECTORY.files, files),
      set(proto.DIRECTORY.directories, directories),
    )
    return this.#add(() => bytes)
  }

  #add(read: () => Uint8Array): Uint8Array {
    const ref = refOfBytes(read())
    const digest = digestMessage(ref)
    if (!this.#blobs.has(ref.digest)) this.#digests.push(digest)
    this.#blobs.set(ref.digest, read)
    return digest
  }

  async #uploadMissing(digests: readonly Uint8Array[]): Promise<void> {
    const { grpc } = this.#client
    for (let from = 0; from < digests.length; from += DIGESTS_PER_LOOKUP) {
      const some = digests.slice(from, from + DIGESTS_PER_LOOKUP)
      const question = encode(set(proto.FIND_MISSING_BLOBS_REQUEST.blobDigests, some))
      const [answer] = (await grpc.call(`${CAS}/FindMissingBlobs`, question)).messages
      assert(answer !== undefined)
      const missing = new Message(answer).get(proto.FIND_MISSING_BLOBS_RESPONSE.missingBlobDigests)
      await mapLimited(missing.map(blobRefOfDigest), UPLOADS_AT_ONCE, async ({ digest, size }) => {
        const request = encode(
          set(proto.WRITE_REQUEST.resourceName, `uploads/bench/blobs/${digest}/${size}`),
          set(proto.WRITE_REQUEST.data, this.#blobs.get(digest)?.() ?? encode()),
          set(proto.WRITE_REQUEST.finishWrite, true),
        )
        const { status, text } = await grpc.call('/google.bytestream.ByteStream/Write', request)
        assert.equal(status, 0, text)
      })
    }
  }
}

/** A `FileNode` and a `DirectoryNode` have the same numbers for these fields. */
const node = (name: string, digest: Uint8Array): Uint8Array =>
  encode(set(proto.FILE_NODE.name, name), set(proto.FILE_NODE.digest, digest))
