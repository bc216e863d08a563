/** Helpers for gRPC methods that take a single request message. */
import { Message } from './protobuf.ts'
import type { Call, Method } from './server.ts'
import { GrpcError, STATUS } from './status.ts'

/** The first message of a call. Throws where there is none. */
export async function readUnaryRequest(call: Call): Promise<Message> {
  for await (const message of call.messages) return new Message(message)
  throw new GrpcError(STATUS.invalidArgument, 'the call has no message')
}

/** Wraps a handler with one request and one response as a `Method`. */
export const unary = (answer: (request: Message, call: Call) => Promise<Uint8Array>): Method =>
  async function* answered(call) {
    yield await answer(await readUnaryRequest(call), call)
  }
