/** Opens a node's API lazily, at its first request: the router costs time and memory, and most workers get none. */
import type { RequestListener } from 'node:http'
import { lazyResource } from '../../base/lazy-resource.ts'
import type { Api, ApiBackend, ListenerName } from './http-server.ts'

export function lazyApi(backend: ApiBackend): Api {
  const opening = lazyResource(async () => (await import('./http-server.ts')).openApi(backend))
  const listener =
    (name: ListenerName): RequestListener =>
    (request, response) => {
      opening.get().then(
        (api) => {
          // Reading the body would hang if the client has already disconnected.
          if (!response.destroyed) api[name](request, response)
        },
        (error: unknown) => {
          backend.log.error({ err: error }, 'the API could not be opened')
          response.destroy()
        },
      )
    }
  return {
    own: listener('own'),
    shared: listener('shared'),
    tcp: listener('tcp'),
    async [Symbol.asyncDispose]() {
      const api = await opening.ifOpen()
      await api?.[Symbol.asyncDispose]()
    },
  }
}
