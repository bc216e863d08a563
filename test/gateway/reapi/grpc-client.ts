/** Calls methods of gRPC over a real connection, as the libraries of other languages do. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { connect, type ClientHttp2Session, type IncomingHttpHeaders } from 'node:http2'
import { createServer } from 'node:net'
import { pino } from 'pino'
import { openGrpc, type Method } from '../../../src/gateway/grpc/server.ts'

export interface Answer {
  readonly status: number
  readonly text: string
  readonly messages: readonly Buffer[]
}

export interface GrpcClient extends AsyncDisposable {
  /** Sends the messages as they are given, each as bytes that may be cut anywhere. */
  readonly call: (path: string, ...messages: readonly Uint8Array[]) => Promise<Answer>
  readonly session: ClientHttp2Session
}

export function framed(message: Uint8Array): Buffer {
  const head = Buffer.alloc(5)
  head.writeUInt32BE(message.byteLength, 1)
  return Buffer.concat([head, message])
}

export async function openClient(methods: ReadonlyMap<string, Method>): Promise<GrpcClient> {
  const take = openGrpc({ log: pino({ level: 'silent' }) }, methods)
  const server = createServer(take).listen(0, '127.0.0.1')
  await once(server, 'listening')
  const address = server.address()
  assert(address !== null && typeof address === 'object')
  const client = connectTo(`http://127.0.0.1:${address.port}`)
  return {
    ...client,
    async [Symbol.asyncDispose]() {
      await client[Symbol.asyncDispose]()
      server.close()
      await once(server, 'close')
    },
  }
}

/** Sends these headers with each call. */
export function connectTo(url: string, more: Readonly<Record<string, string>> = {}): GrpcClient {
  const session = connect(url)
  return {
    session,
    async call(path, ...messages) {
      const stream = session.request({
        ':method': 'POST',
        ':path': path,
        'content-type': 'application/grpc',
        te: 'trailers',
        ...more,
      })
      let head: IncomingHttpHeaders = {}
      stream.on('response', (headers) => (head = { ...head, ...headers }))
      stream.on('trailers', (headers) => (head = { ...head, ...headers }))
      const bytes = Buffer.concat(messages.map(framed))
      // Split the bytes at arbitrary points, as HTTP/2 frames may.
      for (let at = 0; at < bytes.byteLength; at += 7_001)
        stream.write(bytes.subarray(at, at + 7_001))
      stream.end()
      const pieces: Buffer[] = []
      for await (const piece of stream) pieces.push(piece)
      let rest = Buffer.concat(pieces)
      const answers: Buffer[] = []
      while (rest.byteLength > 0) {
        const end = 5 + rest.readUInt32BE(1)
        answers.push(rest.subarray(5, end))
        rest = rest.subarray(end)
      }
      return {
        status: Number(head['grpc-status']),
        text: decodeURIComponent([head['grpc-message'] ?? ''].flat().join('')),
        messages: answers,
      }
    },
    async [Symbol.asyncDispose]() {
      session.destroy()
    },
  }
}
