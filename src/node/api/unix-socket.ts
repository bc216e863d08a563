/** Serves HTTP on a unix socket, with access controlled by the socket's file mode. */
import { once } from 'node:events'
import { chmod, chown, rm, stat } from 'node:fs/promises'
import { createServer, type RequestListener } from 'node:http'
import { dirname } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { ignoreResponseErrors } from './response-errors.ts'

const KEEP_ALIVE_MS = 72_000
/** Maximum number of connections to a group-shared socket. */
const CONNECTIONS_MAX = 1_024

/** Listens on a socket private to this user or, with `isShared`, open to its directory's group. Throws MESH0104. */
export async function listenOnSocket(
  listener: RequestListener,
  { path, isShared = false }: { readonly path: string; readonly isShared?: boolean },
): Promise<AsyncDisposable> {
  // No request timeout, since builds upload large inputs.
  const server = createServer(
    { keepAliveTimeout: KEEP_ALIVE_MS, requestTimeout: 0 },
    ignoreResponseErrors(listener),
  )
  server.on('error', () => {
    // A failed accept affects only one client, which sees the error on its own socket.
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
