/**
 * Uploads the inputs that a request's first jobs share in batches, and tells the coordinator about each batch, so that idle
 * workers download it while the client hashes and uploads the rest (ADR 70).
 *
 * It only saves time. The ordinary upload follows, sends what is left, and reports any error. Only that one knows whether all
 * inputs fit, so this one ends before it would cause an eviction.
 */
import { diskBytesOfAll } from '../../base/blocks.ts'
import type { IngestedBlob } from '../../files/ingest.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { Digests, Empty } from '../../wire/api/api.ts'
import { refOfBytes, type Digest } from '../../wire/core/digest.ts'
import { blobOf, decodeTree, encodeTree, type Entry } from '../../wire/core/tree.ts'
import { inputsOf } from '../../wire/jobs/derivation-inputs.ts'
import { isDownload, type Derivation, type Graph } from '../../wire/jobs/derivation.ts'
import type { Client } from '../api/client.ts'
import { uploadAll, type Upload } from './upload.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** Smaller inputs cost no additional call. */
export const EARLY_BATCH_BYTES = 16 * 2 ** 20
/** A small file costs a worker about as much time as this many bytes do. It also bounds the files in a batch. */
const FILE_BYTES_MIN = 16 * 1024

const weightOf = ({ ref }: IngestedBlob): number => Math.max(ref.size, FILE_BYTES_MIN)

/**
 * Finds the job with the most inputs that at least half of the jobs have, and returns it with those. Workers are chosen by
 * what this job requires, so they must get no input that only other jobs have.
 */
export function sharedAmong<Job, Input>(
  jobs: readonly Job[],
  inputsOfJob: (job: Job) => Iterable<Input>,
): { readonly sample: Job; readonly shared: ReadonlySet<Input> } | undefined {
  const counts = new Map<Input, number>()
  for (const job of jobs)
    for (const input of new Set(inputsOfJob(job))) counts.set(input, (counts.get(input) ?? 0) + 1)
  const isShared = (input: Input): boolean => 2 * (counts.get(input) ?? 0) >= jobs.length
  let best: { sample: Job; shared: Set<Input> } | undefined
  for (const sample of jobs) {
    const shared = new Set([...inputsOfJob(sample)].filter(isShared))
    if (shared.size > (best?.shared.size ?? 0)) best = { sample, shared }
  }
  return best
}

export class EarlyUpload implements AsyncDisposable {
  readonly #client: Client
  readonly #request: string
  readonly #onNotice: (text: string) => void
  readonly #seen = new Set<Digest>()
  #jobs: { readonly count: number; readonly sample: Derivation } | undefined
  #batch: IngestedBlob[] = []
  #batchBytes = 0
  readonly #sending = new SerialQueue()
  #hasTold = false
  #isStopped = false

  constructor(client: Client, request: string, onNotice: (text: string) => void) {
    this.#client = client
    this.#request = request
    this.#onNotice = onNotice
  }

  /** Says how many jobs can start at once. `sample` is one of them, and must have no dependencies. */
  expect(count: number, sample: Derivation): void {
    this.#jobs ??= { count, sample }
  }

  /** Takes a blob of a shared input of the sample. A batch is sent in the background once it is full. */
  readonly add = (blob: IngestedBlob): void => {
    if (this.#isStopped || this.#seen.has(blob.ref.digest)) return
    this.#seen.add(blob.ref.digest)
    this.#batch.push(blob)
    this.#batchBytes += weightOf(blob)
    if (this.#batchBytes < EARLY_BATCH_BYTES) return
    const batch = this.#batch
    ;[this.#batch, this.#batchBytes] = [[], 0]
    // The upload that follows meets any error again, and reports it.
    this.#sending
      .run(async () => (this.#isStopped ? undefined : this.#send(batch)))
      .catch(() => void (this.#isStopped = true))
  }

  /** Sends the graph's shared inputs, unless its source has done so while it hashed them, and waits for all batches. */
  async finish(graph: Graph, upload: Upload): Promise<void> {
    const isLarge = upload.blobs.reduce((sum, blob) => sum + weightOf(blob), 0) >= EARLY_BATCH_BYTES
    if (this.#jobs === undefined && isLarge) await this.#addShared(graph, upload)
    await this.#sending.settled()
  }

  async #addShared({ derivations }: Graph, upload: Upload): Promise<void> {
    const first = derivations.filter(
      (one) => !isDownload(one) && inputsOf(one).every(({ kind }) => kind !== 'output'),
    )
    const digestsOf = (one: Derivation): Digest[] =>
      sourcesOf(one).flatMap((entry) => blobOf(entry)?.digest ?? [])
    const found = sharedAmong(first, digestsOf)
    if (found === undefined) return
    const { sample, shared } = found
    this.expect(first.length, sample)
    const entries = sourcesOf(sample).filter((one) => 'digest' in one && shared.has(one.digest))
    for (const entry of entries) {
      const blob = entry.kind === 'symlink' ? undefined : upload.find(entry.digest)
      if (this.#isStopped) return
      if (blob === undefined || this.#seen.has(blob.ref.digest)) continue
      this.add(blob)
      if (entry.kind !== 'dir') continue
      for (const child of decodeTree(await collectBytes(blob.open(), entry.size)))
        entries.push(child.entry)
    }
  }

  async #send(blobs: readonly IngestedBlob[]): Promise<void> {
    const client = this.#client
    const body = blobs.map(({ ref }) => ref)
    const missing = new Set(await client.call('POST /api/blobs/missing', Digests, { body }))
    const lacking = blobs.filter(({ ref }) => missing.has(ref.digest))
    // Inputs that the node has are not new, so their jobs are probably cached, or the workers have them too.
    if (2 * lacking.reduce((sum, blob) => sum + weightOf(blob), 0) < EARLY_BATCH_BYTES) return
    const listing = encodeTree(
      lacking.map(({ ref }, at) => ({
        name: `${at}`,
        entry: { kind: 'file', ...ref, executable: false },
      })),
    )
    const tree = refOfBytes(listing)
    const unused = diskBytesOfAll([tree, ...lacking.map(({ ref }) => ref)])
    await client.call('POST /api/blobs/missing', Digests, { body: [], query: { unused } })
    const jobs = this.#hasTold ? undefined : this.#jobs
    if (!this.#hasTold)
      this.#onNotice('uploading large inputs; idle workers download them meanwhile')
    this.#hasTold = true
    async function* open(): AsyncGenerator<Uint8Array> {
      yield listing
    }
    await uploadAll(client, [...lacking, { ref: tree, open }])
    const first = jobs && { count: jobs.count, sample: graphOf(jobs.sample) }
    await client.call('POST /api/uploaded-inputs', Empty, {
      body: { request: this.#request, tree, ...(first && { jobs: first }) },
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#isStopped = true
    await this.#sending.settled()
  }
}

const sourcesOf = (derivation: Derivation): Entry[] =>
  inputsOf(derivation).flatMap((input) => (input.kind === 'entry' ? input.entry : []))

const graphOf = (derivation: Derivation): Graph => ({
  v: 1,
  name: derivation.name,
  derivations: [derivation],
  wanted: [derivation.name],
})
