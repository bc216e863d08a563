/** An HTTP server of a test, on a free port of 127.0.0.1. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer, type IncomingMessage, type RequestListener } from 'node:http'

export interface TestServer extends Disposable {
  /** `127.0.0.1:PORT`. */
  readonly host: string
  readonly origin: string
  readonly requests: IncomingMessage[]
}

export async function serve(listener: RequestListener): Promise<TestServer> {
  const requests: IncomingMessage[] = []
  const server = createServer((request, response) => {
    requests.push(request)
    listener(request, response)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  const host = `127.0.0.1:${address.port}`
  return {
    host,
    origin: `http://${host}`,
    requests,
    [Symbol.dispose]() {
      server.close().closeAllConnections()
    },
  }
}
