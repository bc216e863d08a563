/**
 * A stand-in for the resident process, on the socket that its argument names. It answers a command with the frames in
 * that command's variable FRAMES, or else prints the command's flags, and hangs up.
 */
import { createServer } from 'node:net'

export type Frame = readonly [type: string, payload: string]

/** Encodes a frame of the resident process, or of the daemon for mesh-serve. */
export function encodeFrame([type, payload]: Frame): Buffer {
  const frame = Buffer.from(`${type}\0\0\0\0${payload}`)
  frame.writeUInt32LE(frame.byteLength - 5, 1)
  return frame
}

function answerTo(fields: readonly string[]): Frame[] {
  const script = fields.find((field) => field.startsWith('FRAMES='))
  if (script !== undefined) return JSON.parse(script.slice('FRAMES='.length))
  return [
    ['1', fields[0] ?? ''],
    ['X', '\0'],
  ]
}

if (import.meta.main)
  createServer((socket) => {
    let bytes = Buffer.alloc(0)
    socket.on('error', () => undefined)
    socket.on('data', (piece: Buffer) => {
      bytes = Buffer.concat([bytes, piece])
      if (bytes.byteLength < 5 || bytes.byteLength < 5 + bytes.readUInt32LE(1)) return
      socket.end(Buffer.concat(answerTo(bytes.toString('utf8', 5).split('\0')).map(encodeFrame)))
    })
  }).listen(process.argv[2])
