/** Serves HTTP on a unix socket. The mode of its file says who may connect. */
import { once } from 'node:events'
import { chmod, chown, rm, stat } from 'node:fs/promises'
import { createServer, type RequestListener } from 'node:http'
import { dirname } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { guarded } from './guarded.ts'

/** Clients come back for their next question. */
const KEEP_ALIVE_MS = 72_000
/** To a socket that is shared with a group. */
const CONNECTIONS_MAX = 1_024

/** For this user alone, or also for the group that the directory of the socket belongs to. Throws MESH0104. */
export async function listenOnSocket(
  listener: RequestListener,
  { path, isShared = false }: { readonly path: string; readonly isShared?: boolean },
): Promise<AsyncDisposable> {
  // What is sent takes as long as it takes: builds have big inputs.
  const server = createServer(
    { keepAliveTimeout: KEEP_ALIVE_MS, requestTimeout: 0 },
    guarded(listener),
  )
  server.on('error', () => {
    // One client was not accepted, and is told so by its own socket.
  })
  if (isShared) server.maxConnections = CONNECTIONS_MAX
  try {
    await rm(path, { force: true })
    server.listen(path)
    await once(server, 'listening')
    if (isShared) await chown(path, -1, (await stat(dirname(path))).gid)
    await chmod(path, isShared ? 0o660 : 0o600)
  } catch (error) {
    server.close()
    throw new MeshError('MESH0104', `the socket cannot be used: ${messageOf(error)}`, {
      where: path,
      cause: error,
    })
  }
  return {
    async [Symbol.asyncDispose]() {
      const closed = new Promise((resolve) => server.close(resolve))
      server.closeAllConnections()
      await closed
    },
  }
}
