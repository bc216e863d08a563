/**
 * The frames of a bulk connection, on which both ends request ranges of large blobs. A frame is a type (u8), the number of
 * a request (u32), a length (u32) and a body. Pure, and without zod, which would double the start of the bulk thread.
 */
import { MeshError } from '../../base/errors.ts'
import { CAS_FRAME_BYTES_MAX } from '../../wire/codec/frame-channel.ts'

export const FRAME_TYPE = {
  get: 1,
  /** The next bytes of a range. */
  data: 2,
  /** Like `data`, but compressed with zstd. */
  compressed: 3,
  /** The sender will not send the rest of the requested range. */
  refusal: 4,
  cancel: 5,
  /** Keep-alive while the sender is still locating a range. */
  wait: 6,
  /** Carries one message of the blob protocol, `/mesh/cas/1`. */
  message: 7,
} as const

export const FRAME_HEADER_BYTES = 9
export const DATA_BYTES_MAX = 256 * 1024
/** Size of a `get` body: the digest, then offset, length and rate as u48. */
const GET_BYTES = 32 + 3 * 6

export interface BulkRange {
  readonly digest: string
  readonly offset: number
  readonly length: number
}

export interface RangeRequest extends BulkRange {
  /** The rate at which the requester receives, from all peers together; 0 if it does not know yet. */
  readonly bytesPerS: number
}

export function writeFrameHeader(frame: Buffer, type: number, request: number): Buffer {
  frame.writeUInt8(type, 0)
  frame.writeUInt32BE(request, 1)
  frame.writeUInt32BE(frame.byteLength - FRAME_HEADER_BYTES, 5)
  return frame
}

export const frameOf = (type: number, request: number, ...body: readonly Uint8Array[]): Buffer =>
  writeFrameHeader(Buffer.concat([Buffer.alloc(FRAME_HEADER_BYTES), ...body]), type, request)

export function encodeRangeRequest({ digest, offset, length, bytesPerS }: RangeRequest): Buffer {
  const body = Buffer.alloc(GET_BYTES)
  body.write(digest, 'hex')
  for (const [at, value] of [offset, length, Math.round(bytesPerS)].entries())
    body.writeUIntBE(value, 32 + 6 * at, 6)
  return body
}

/** Decodes the body of a `get` frame. Throws MESH0210 if it is malformed. */
export function decodeRangeRequest(body: Buffer): RangeRequest {
  if (body.byteLength !== GET_BYTES)
    throw new MeshError('MESH0210', `a request has ${body.byteLength} bytes, not ${GET_BYTES}`)
  const number = (at: number): number => body.readUIntBE(32 + 6 * at, 6)
  return {
    digest: body.toString('hex', 0, 32),
    offset: number(0),
    length: number(1),
    bytesPerS: number(2),
  }
}

/** Splits a stream into frames, reusing one buffer. */
export class FrameReader {
  readonly #onFrame: (type: number, request: number, body: Buffer) => void
  readonly #head = Buffer.alloc(FRAME_HEADER_BYTES)
  #space = Buffer.alloc(0)
  #body: Buffer | undefined
  #filled = 0

  /** The `body` passed to `onFrame` is valid only during that call. */
  constructor(onFrame: (type: number, request: number, body: Buffer) => void) {
    this.#onFrame = onFrame
  }

  /** The request whose data frame has partly arrived. On a slow link a frame takes seconds. */
  get receiving(): number | undefined {
    const type = this.#body && this.#head.readUInt8(0)
    return type === FRAME_TYPE.data || type === FRAME_TYPE.compressed
      ? this.#head.readUInt32BE(1)
      : undefined
  }

  /** Consumes bytes and calls `onFrame` for each complete frame. Throws MESH0210 for an invalid frame. */
  add(bytes: Buffer, end = bytes.byteLength): void {
    for (let at = 0; ; this.#filled = 0) {
      const target = this.#body ?? this.#head
      const count = bytes.copy(target, this.#filled, at, end)
      at += count
      this.#filled += count
      if (this.#filled < target.byteLength) return
      if (this.#body === undefined) this.#body = this.#spaceFor(this.#head.readUInt32BE(5))
      else {
        this.#body = undefined
        this.#onFrame(this.#head.readUInt8(0), this.#head.readUInt32BE(1), target)
      }
    }
  }

  #spaceFor(size: number): Buffer {
    if (size > CAS_FRAME_BYTES_MAX)
      throw new MeshError(
        'MESH0210',
        `a frame has ${size} bytes, at most ${CAS_FRAME_BYTES_MAX} are allowed`,
      )
    if (size > this.#space.byteLength)
      this.#space = Buffer.allocUnsafeSlow(Math.max(size, DATA_BYTES_MAX))
    return this.#space.subarray(0, size)
  }
}
