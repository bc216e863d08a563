/** The messages between the main thread and the bulk thread. Connections and requests are numbered by the main thread. */
import type { Transferable } from 'node:worker_threads'
import type { Chunk } from '../../wire/blobs/chunk-list.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { BulkRange } from './frames.ts'

/** Adjacent chunks of a blob, and the open file that they belong in. */
export interface ChunkRequest {
  readonly digest: Digest
  readonly chunks: readonly Chunk[]
  readonly file: number
}

/** How a connection begins: by dialling, or with an accepted TCP handle and the bytes that were read from it. */
export type ConnectionSetup = { readonly certificate: Digest; readonly protocol: string } & (
  | { readonly host: string; readonly port: number }
  | { readonly handle: Transferable; readonly hello: Uint8Array }
)

export type ConnectionCommand =
  | ({ readonly type: 'get'; readonly request: number } & ChunkRequest)
  | { readonly type: 'cancel'; readonly request: number }
  /** Response to a peer's range request: the file to serve the range from, or undefined to refuse. */
  | { readonly type: 'grant'; readonly request: number; readonly path: string | undefined }
  | { readonly type: 'send'; readonly frame: Uint8Array }
  /** The main thread has consumed one `message`. */
  | { readonly type: 'consumed' }
  | { readonly type: 'close' }

export type BulkThreadCommand = { readonly id: number } & (
  | ConnectionCommand
  | { readonly type: 'open'; readonly opening: ConnectionSetup }
  /** Hash the file up to `endBytes`; those bytes will not change any more. */
  | { readonly type: 'hash'; readonly file: number; readonly endBytes: number }
  /** Ends a hash. If `isWanted`, the remaining bytes are hashed first. */
  | { readonly type: 'endHash'; readonly isWanted: boolean }
)

export type BulkDownloadOutcome =
  | { readonly kind: 'done' | 'refused' }
  | { readonly kind: 'wrong' | 'failed'; readonly message: string }
  | { readonly kind: 'disk'; readonly message: string; readonly code: unknown }

/** Bytes received, and chunks verified and written, since the last report. */
export interface ChunkDownloadProgress {
  readonly byteCount: number
  readonly chunkCount: number
  /** Whether data arrived for this request or for one ahead of it. If not, the peer has only shown that it is alive. */
  readonly isAdvancing: boolean
}

export type ConnectionEvent =
  /** The thread has begun to dial, or the peer's port has accepted the connection. */
  | { readonly type: 'dialing' | 'connected' }
  | { readonly type: 'ready' }
  | { readonly type: 'asked'; readonly request: number; readonly range: BulkRange }
  | { readonly type: 'served'; readonly range: BulkRange }
  /** Progress of a chunk download. Once `end` is set, the thread no longer uses the file. */
  | ({
      readonly type: 'progress'
      readonly request: number
      readonly end: BulkDownloadOutcome | undefined
    } & ChunkDownloadProgress)
  | { readonly type: 'message'; readonly frame: Uint8Array<ArrayBuffer> }
  /** The frame of a `send` command has been written to the socket. */
  | { readonly type: 'sent' }
  | { readonly type: 'closed'; readonly reason: string }

export type BulkThreadEvent = ConnectionEvent | { readonly type: 'hashed'; readonly digest: string }
