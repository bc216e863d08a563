/**
 * Finds the output files that results have named to clients. Bazel 7 downloads few of them, and so cannot upload one that
 * this store lacks. The blob index lists only the tree of an output, so all endpoints remember the tree of each file.
 */
import { hasCode } from '../../base/errors.ts'
import { oldestOf } from '../../base/oldest.ts'
import { mapLimited } from '../../io/async/map-limited.ts'
import type { BlobRef, Digest } from '../../wire/digest.ts'
import { OUTPUTS_PER_CALL_MAX, type EndpointCall } from '../../wire/endpoint-messages.ts'
import type { EndpointLinks } from '../caches/endpoint-links.ts'

const FILES_MAX = 200_000
const TREES_AT_ONCE = 16

type Placed = [file: Digest, tree: BlobRef]

export class OutputTrees {
  readonly #links: EndpointLinks
  readonly #trees = new Map<Digest, BlobRef>()

  constructor(links: EndpointLinks) {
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
      this.#trees.delete(file)
      for (const oldest of oldestOf(this.#trees, FILES_MAX)) this.#trees.delete(oldest)
      this.#trees.set(file, tree)
    }
  }

  /** Fetches the trees of those blobs that are outputs. False if it got none. */
  async fetch(
    refs: readonly BlobRef[],
    obtain: (tree: BlobRef) => Promise<unknown>,
  ): Promise<boolean> {
    const trees = refs.flatMap(({ digest }) => this.#trees.get(digest) ?? [])
    const distinct = new Map(trees.map((tree) => [tree.digest, tree]))
    const areFetched = await mapLimited([...distinct.values()], TREES_AT_ONCE, async (tree) => {
      try {
        await obtain(tree)
        return true
      } catch (error) {
        if (hasCode(error, 'MESH0501', 'MESH0120')) return false
        throw error
      }
    })
    return areFetched.includes(true)
  }
}

function* callsOf(files: readonly Placed[]): Generator<EndpointCall> {
  for (let at = 0; at < files.length; at += OUTPUTS_PER_CALL_MAX)
    yield { kind: 'outputs', files: files.slice(at, at + OUTPUTS_PER_CALL_MAX) }
}
