/**
 * Maps output files to their trees. Bazel 7 downloads few outputs, so it cannot upload one that this store lacks. The
 * blob index only lists an output's tree, so every endpoint remembers which tree contains each file.
 */
import { sleep, type Clock } from '../../base/clock.ts'
import { hasCode } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import { OUTPUTS_PER_CALL_MAX, type EndpointCall } from '../../wire/caches/endpoint-messages.ts'
import { HEARTBEAT_MS } from '../../wire/work/work-messages.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'

const FILES_MAX = 200_000
const TREES_AT_ONCE = 16
/** Time to keep retrying a fetch: a direct job's outputs only reach the blob index with the worker's next report. */
const UNREPORTED_MS = HEARTBEAT_MS + 1_000
const RETRY_MS = 250

type Placed = [file: Digest, tree: BlobRef]

export class OutputTreeIndex {
  readonly #links: EndpointLinks
  readonly #trees = new BoundedMap<Digest, BlobRef>(FILES_MAX)
  readonly #learntAtMs = new WeakMap<BlobRef, number>()
  readonly #clock: Clock

  constructor(clock: Clock, links: EndpointLinks) {
    this.#clock = clock
    this.#links = links
    links.handle('outputs', ({ files }) => this.#remember(files))
    links.sendOnLink(() => callsOf([...this.#trees]))
  }

  add({ digest, size }: BlobRef, refs: readonly BlobRef[]): void {
    const tree = { digest, size }
    const files = refs.map((ref): Placed => [ref.digest, tree])
    this.#remember(files)
    for (const call of callsOf(files)) void this.#links.callAll(call)
  }

  #remember(files: readonly Placed[]): void {
    for (const [file, tree] of files) {
      this.#trees.setNewest(file, tree)
      this.#learntAtMs.set(tree, this.#clock.nowMs())
    }
  }

  /** Fetches the output trees that contain the blobs. Returns whether any were fetched. */
  async fetch(
    refs: readonly BlobRef[],
    obtain: (tree: BlobRef) => Promise<unknown>,
  ): Promise<boolean> {
    const trees = refs.flatMap(({ digest }) => this.#trees.get(digest) ?? [])
    const distinct = new Map(trees.map((tree) => [tree.digest, tree]))
    const areFetched = await mapLimited([...distinct.values()], TREES_AT_ONCE, async (tree) => {
      for (;;) {
        try {
          if ((await obtain(tree)) !== undefined) return true
        } catch (error) {
          if (!hasCode(error, 'MESH0501', 'MESH0120')) throw error
        }
        if (this.#clock.nowMs() - (this.#learntAtMs.get(tree) ?? -Infinity) > UNREPORTED_MS)
          return false
        await sleep(this.#clock, RETRY_MS)
      }
    })
    return areFetched.includes(true)
  }
}

function* callsOf(files: readonly Placed[]): Generator<EndpointCall> {
  for (let at = 0; at < files.length; at += OUTPUTS_PER_CALL_MAX)
    yield { kind: 'outputs', files: files.slice(at, at + OUTPUTS_PER_CALL_MAX) }
}
