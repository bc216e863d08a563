/** One bulk connection, seen from the main thread: it fetches chunks into files, and carries frames of `/mesh/cas/1`. */
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import type { BulkThread, BulkCommandSender } from './bulk-thread.ts'
import type { BulkRange } from './frames.ts'
import type {
  ChunkRequest,
  BulkThreadEvent,
  ConnectionSetup,
  ChunkDownloadProgress,
  BulkDownloadOutcome,
} from './messages.ts'

/** Decides which byte ranges of blobs a peer may download. */
export interface RangeServer {
  /** Returns the path of the file to serve the range from, or undefined to refuse. Never rejects. */
  fileOf(peerId: string, range: BulkRange): Promise<string | undefined>
  served(peerId: string, range: BulkRange): void
}

interface Download {
  readonly onProgress: (progress: ChunkDownloadProgress) => void
  readonly onEnd: (end: BulkDownloadOutcome) => void
}

export class BulkConnection implements FrameChannel {
  readonly remotePeer: string
  readonly #server: RangeServer
  readonly #post: BulkCommandSender
  readonly #ready = Promise.withResolvers<boolean>()
  readonly #closed = Promise.withResolvers<void>()
  readonly #downloads = new Map<number, Download>()
  readonly #sending: PromiseWithResolvers<void>[] = []
  /** Received messages that have not been read yet. The bulk thread bounds their number. */
  readonly #received: Uint8Array[] = []
  #wakeReceiver: (() => void) | undefined
  #lastRequest = 0
  /** Why the connection ended; undefined while it is open. */
  reason: string | undefined
  /** Whether the peer's port has not answered this node's dial so far, as behind a firewall. */
  isUnanswered = false

  constructor(
    deps: { readonly thread: BulkThread; readonly server: RangeServer },
    peerId: string,
    opening: ConnectionSetup,
  ) {
    this.remotePeer = peerId
    this.#server = deps.server
    this.#post = deps.thread.use((event) => this.#onEvent(event))
    this.#post({ type: 'open', opening }, 'handle' in opening ? [opening.handle] : [])
  }

  /** Resolves to false if the handshake fails. */
  get ready(): Promise<boolean> {
    return this.#ready.promise
  }

  get closed(): Promise<void> {
    return this.#closed.promise
  }

  /** Downloads chunks into a file. Resolves only once the thread has stopped writing, even after an abort. */
  async fetchChunks(
    wanted: ChunkRequest,
    onProgress: Download['onProgress'],
    signal: AbortSignal,
  ): Promise<BulkDownloadOutcome> {
    if (this.reason !== undefined || signal.aborted)
      return { kind: 'failed', message: this.reason ?? 'was cancelled' }
    const request = (this.#lastRequest = (this.#lastRequest + 1) >>> 0)
    const { promise, resolve: onEnd } = Promise.withResolvers<BulkDownloadOutcome>()
    const cancel = (): void => this.#post({ type: 'cancel', request })
    this.#downloads.set(request, { onProgress, onEnd })
    this.#post({ type: 'get', request, ...wanted })
    signal.addEventListener('abort', cancel)
    const end = await promise
    signal.removeEventListener('abort', cancel)
    this.#downloads.delete(request)
    return end
  }

  async send(frame: Uint8Array): Promise<void> {
    if (this.reason !== undefined) throw new Error(this.reason)
    const sending = Promise.withResolvers<void>()
    const copy = new Uint8Array(frame)
    this.#sending.push(sending)
    this.#post({ type: 'send', frame: copy }, [copy.buffer])
    await sending.promise
  }

  async receive(): Promise<Uint8Array | undefined> {
    if (this.#received.length === 0 && this.reason === undefined)
      await new Promise<void>((resolve) => (this.#wakeReceiver = resolve))
    if (this.#received.length > 0) this.#post({ type: 'consumed' })
    return this.#received.shift()
  }

  close(): void {
    this.#post({ type: 'close' })
  }

  #onEvent(event: BulkThreadEvent): void {
    switch (event.type) {
      case 'dialing':
      case 'connected':
        this.isUnanswered = event.type === 'dialing'
        return
      case 'ready':
        return this.#ready.resolve(true)
      case 'asked':
        void this.#server
          .fileOf(this.remotePeer, event.range)
          .then((path) => this.#post({ type: 'grant', request: event.request, path }))
        return
      case 'served':
        return this.#server.served(this.remotePeer, event.range)
      case 'progress': {
        const download = this.#downloads.get(event.request)
        download?.onProgress(event)
        if (event.end !== undefined) download?.onEnd(event.end)
        return
      }
      case 'message':
        this.#received.push(event.frame)
        return this.#wakeReceiver?.()
      case 'sent':
        return this.#sending.shift()?.resolve()
      case 'closed':
        return this.#end(event.reason)
      case 'hashed':
    }
  }

  #end(reason: string): void {
    this.reason = reason
    for (const { onEnd } of this.#downloads.values()) onEnd({ kind: 'failed', message: reason })
    for (const { reject } of this.#sending.splice(0)) reject(new Error(reason))
    this.#wakeReceiver?.()
    this.#ready.resolve(false)
    this.#closed.resolve()
  }
}
