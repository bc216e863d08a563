/**
 * A kept archive is served without a look at the object's files. But a client that sees a narinfo does not upload the
 * path, so builds must be able to get the files. This checks them afterwards, in the background, and replaces lost ones.
 */
import type { BackgroundTask, BackgroundTasks } from '../../base/background-tasks.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { hasCode } from '../../base/errors.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import { isBlobEntry } from '../../store/incomplete-entries.ts'
import { sha256 } from '../../wire/core/digest.ts'
import { decodeTree, type Entry } from '../../wire/core/tree.ts'
import type { LocatedNixObject, NixObjects } from './nix-objects.ts'

const OBJECTS_MAX = 20_000
/** Clients ask for a closure at once, and then download it. */
const GATHER_MS = 2_000

interface Deps {
  readonly tasks: BackgroundTasks
  readonly store: Pick<FsBlobStore, 'isListed' | 'peek' | 'onGone' | 'touch'>
  readonly objects: Pick<NixObjects, 'obtain'>
}

export class ServedObjects implements AsyncDisposable {
  readonly #deps: Deps
  readonly #waiting = new BoundedMap<string, LocatedNixObject>(OBJECTS_MAX)
  /** The closures of the objects that were complete, and have lost no blob since. */
  readonly #complete = new BoundedMap<string, string>(OBJECTS_MAX)
  readonly #task: BackgroundTask
  readonly #subscription: Disposable
  #isScheduled = false

  constructor(deps: Deps) {
    this.#deps = deps
    this.#subscription = deps.store.onGone(() => this.#complete.clear())
    this.#task = deps.tasks.start('served-objects', (signal) => this.#run(signal), {
      afterMs: Infinity,
    })
  }

  add(object: LocatedNixObject): void {
    this.#waiting.set(object.path, object)
    if (!this.#isScheduled) this.#task.wake()
  }

  async #run(signal: AbortSignal): Promise<number | undefined> {
    this.#isScheduled = !this.#isScheduled
    if (this.#isScheduled) return GATHER_MS
    const { store, objects } = this.#deps
    for (const [path, object] of [...this.#waiting]) {
      signal.throwIfAborted()
      this.#waiting.delete(path)
      const { entry, place } = object
      // Otherwise a popular archive would outlive its files.
      store.touch([entry].filter(isBlobEntry))
      if (this.#complete.get(path) === place.entry.digest) continue
      this.#complete.set(path, place.entry.digest)
      if (await this.#isListed(entry)) continue
      this.#complete.delete(path)
      await objects.obtain(object, signal).catch((error: unknown) => {
        // The object is now known to be lost, or the next request tries again.
        if (!hasCode(error, 'MESH0501', 'MESH0503')) throw error
      })
    }
    return undefined
  }

  /** Unlike `obtain`, this hashes no file after a restart. */
  async #isListed(entry: Entry): Promise<boolean> {
    const { store } = this.#deps
    if (!isBlobEntry(entry)) return true
    if (entry.kind === 'file') return store.isListed(entry.digest)
    const listing = await store.peek(entry.digest, entry.size)
    if (listing === undefined || sha256(listing) !== entry.digest) return false
    for (const child of decodeTree(listing)) if (!(await this.#isListed(child.entry))) return false
    return true
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#subscription[Symbol.dispose]()
    await this.#task[Symbol.asyncDispose]()
  }
}
