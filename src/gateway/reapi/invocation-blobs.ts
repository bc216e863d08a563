/**
 * Ties promised blobs to a client's invocation. They outlast its request, which closes while the client runs local
 * actions, and they also cover clients that only use a cache.
 */
import { BoundedMap } from '../../base/bounded-map.ts'
import type { Clock, Timer } from '../../base/clock.ts'
import type { RetainedEntry } from '../../store/retention/retained-entry.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { BuildBlobs, PromisedBlobs } from '../promised-blobs.ts'
import type { ClientCasAccess } from './blob-methods.ts'
import { DISCONNECTED_MS, INVOCATIONS_MAX, type ReapiConnection } from './invocations.ts'

/** Behind a proxy, and for clients with a daemon, only silence tells that an invocation has ended. */
const PROMISE_QUIET_MS = 10 * 60_000

interface Open {
  readonly blobs: BuildBlobs
  readonly connections: Set<ReapiConnection>
  callCount: number
  ending?: Timer
}

export const asFiles = (refs: Iterable<BlobRef>): RetainedEntry[] =>
  Array.from(refs, ({ digest, size }) => ({ digest, size, kind: 'file' }))

export class InvocationBlobs {
  readonly #clock: Clock
  readonly #promised: PromisedBlobs
  readonly #open = new BoundedMap<string, Open>(INVOCATIONS_MAX, (_, { blobs, ending }) => {
    ending?.cancel()
    blobs[Symbol.dispose]()
  })
  readonly #watched = new WeakSet<ReapiConnection>()

  constructor(clock: Clock, promised: PromisedBlobs) {
    this.#clock = clock
    this.#promised = promised
  }

  /** Returns the blobs of a call's invocation, or of the call alone if it names none. Dispose it when the call ends. */
  enter(invocation: string | undefined, connection: ReapiConnection): BuildBlobs {
    if (invocation === undefined) return this.#promised.open()
    const open: Open = this.#open.get(invocation) ?? {
      blobs: this.#promised.open(),
      connections: new Set(),
      callCount: 0,
    }
    this.#open.setNewest(invocation, open)
    open.callCount++
    open.ending?.cancel()
    if (!connection.destroyed) open.connections.add(connection)
    this.#watch(connection)
    return {
      ...open.blobs,
      [Symbol.dispose]: () => {
        open.callCount--
        this.#endLater(invocation, open)
      },
    }
  }

  #watch(connection: ReapiConnection): void {
    if (this.#watched.has(connection)) return
    this.#watched.add(connection)
    connection.once('close', () => {
      for (const [invocation, open] of this.#open)
        if (open.connections.delete(connection)) this.#endLater(invocation, open)
    })
  }

  #endLater(invocation: string, open: Open): void {
    open.ending?.cancel()
    if (open.callCount > 0 || this.#open.get(invocation) !== open) return
    const delayMs = open.connections.size > 0 ? PROMISE_QUIET_MS : DISCONNECTED_MS
    open.ending = this.#clock.setTimer(delayMs, () => {
      this.#open.delete(invocation)
      open.blobs[Symbol.dispose]()
    })
  }
}

/** Returns a view of `cas` that protects each blob which the client asks about or uploads. */
export function withPromises(cas: ClientCasAccess, blobs: () => BuildBlobs): ClientCasAccess {
  const { store } = cas
  return {
    ...cas,
    store: {
      sizeOf: (digest) => store.sizeOf(digest),
      open: (digest, range) => store.open(digest, range),
      missing(refs) {
        blobs().keep(asFiles(refs))
        return store.missing(refs)
      },
      put(source, expected) {
        if (expected !== undefined) blobs().keep(asFiles([expected]))
        return store.put(source, expected)
      },
    },
    async findDeferred(absent) {
      const deferred = (await cas.findDeferred?.(absent)) ?? new Set()
      blobs().promise(asFiles(deferred))
      return deferred
    },
  }
}
