/** Opens the API of a node at its first request. Its router takes time and memory, and most workers are never asked. */
import type { RequestListener } from 'node:http'
import type { Api, ApiDoor, DoorName } from './http-server.ts'

export function lateApi(door: ApiDoor): Api {
  let opening: Promise<Api> | undefined
  const listener =
    (name: DoorName): RequestListener =>
    (request, response) => {
      opening ??= import('./http-server.ts').then(({ openApi }) => openApi(door))
      opening.then(
        (api) => {
          // The body of a client that has left meanwhile would never end.
          if (!response.destroyed) api[name](request, response)
        },
        (error: unknown) => {
          door.log.error({ err: error }, 'the API could not be opened')
          response.destroy()
        },
      )
    }
  return {
    own: listener('own'),
    shared: listener('shared'),
    tcp: listener('tcp'),
    async [Symbol.asyncDispose]() {
      const api = await opening?.catch(() => undefined)
      await api?.[Symbol.asyncDispose]()
    },
  }
}
