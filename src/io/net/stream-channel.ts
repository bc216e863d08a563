/** A frame channel on a pair of byte streams, such as the two bodies of an HTTP exchange. A frame begins with its u32 length. */
import type { Readable, Writable } from 'node:stream'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { drained } from '../async/drained.ts'

const HEAD_BYTES = 4

export interface ChannelOptions {
  readonly remotePeer: string
  readonly frameBytesMax: number
}

/** The owner closes the channel when `receive` has ended, which it also does at an oversized frame. */
export function streamChannel(
  input: Readable,
  output: Writable,
  { remotePeer, frameBytesMax }: ChannelOptions,
): FrameChannel {
  const frames = framesOf(input, frameBytesMax)
  const close = (): void => {
    input.destroy()
    output.destroy()
  }
  input.on('error', close)
  output.on('error', close)
  return {
    remotePeer,
    close,
    closed: new Promise((resolve) => output.once('close', () => resolve())),
    async send(frame) {
      if (output.destroyed) throw new Error('the channel is closed')
      const head = Buffer.allocUnsafe(HEAD_BYTES)
      head.writeUInt32BE(frame.byteLength)
      if (!output.write(Buffer.concat([head, frame]))) await drained(output)
    },
    receive: async () => (await frames.next().catch(() => undefined))?.value,
  }
}

async function* framesOf(
  input: AsyncIterable<Buffer>,
  frameBytesMax: number,
): AsyncGenerator<Buffer, undefined> {
  let pieces: Buffer[] = []
  let lackingBytes = HEAD_BYTES
  for await (const piece of input) {
    pieces.push(piece)
    lackingBytes -= piece.byteLength
    if (lackingBytes > 0) continue
    let rest = pieces.length === 1 ? piece : Buffer.concat(pieces)
    for (;;) {
      const frameBytes = rest.byteLength < HEAD_BYTES ? 0 : rest.readUInt32BE()
      if (frameBytes > frameBytesMax) return
      lackingBytes = HEAD_BYTES + frameBytes - rest.byteLength
      if (lackingBytes > 0) break
      yield rest.subarray(HEAD_BYTES, HEAD_BYTES + frameBytes)
      rest = rest.subarray(HEAD_BYTES + frameBytes)
    }
    pieces = rest.byteLength === 0 ? [] : [rest]
  }
}
