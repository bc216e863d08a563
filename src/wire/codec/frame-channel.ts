/**
 * The connection interface below all mesh protocols: whole frames in both directions, with backpressure. node/
 * implements it on libp2p streams, and tests in memory.
 */

/** The largest frame of each protocol; a peer that announces more is cut off. */
export const WORK_FRAME_BYTES_MAX = 16 * 1024 * 1024
export const CAS_FRAME_BYTES_MAX = 1024 * 1024
export const LOG_FRAME_BYTES_MAX = 256 * 1024

export interface FrameChannel {
  /** The authenticated peer at the other end. */
  readonly remotePeer: string
  /**
   * Sends one frame. Resolves when the send buffer is below its high-water mark, and rejects if the channel is closed.
   * Await it before sending the next large frame.
   */
  send(frame: Uint8Array): Promise<void>
  /**
   * Returns the next frame, or undefined once the channel has ended. A crashed peer looks like a clean close, so data
   * that must be complete carries its own length. Only one reader at a time.
   */
  receive(): Promise<Uint8Array | undefined>
  /** Ends both directions at once; pending sends reject, pending receives give undefined. Idempotent. */
  close(): void
  /** Closes the underlying connection with all its channels, for a peer that has gone silent. */
  hangUp?(): void
  /** Settles when the channel has ended. Never rejects. */
  readonly closed: Promise<void>
}
