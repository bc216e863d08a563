/** Serves HTTP on a unix socket, with access controlled by the socket's file mode. */
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { chmod, chown, rename, rm, stat } from 'node:fs/promises'
import { createServer, type RequestListener } from 'node:http'
import { dirname } from 'node:path'
import { promisify } from 'node:util'
import { MeshError, messageOf } from '../../base/errors.ts'
import { ignoreResponseErrors } from './response-errors.ts'

const GETENT_MS = 10_000
const KEEP_ALIVE_MS = 72_000
/** Maximum number of connections to a group-shared socket. */
const CONNECTIONS_MAX = 1_024

interface SocketOptions {
  readonly path: string
  /** Opens the socket to `group` if that exists, and else to the group of its directory. */
  readonly isShared?: boolean
  readonly group?: string | undefined
}

/** Listens on a socket that is private to this user, unless it is shared. Throws MESH0104. */
export async function listenOnSocket(
  listener: RequestListener,
  { path, isShared = false, group }: SocketOptions,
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
    // The socket gets its name only when it has its group and mode. The draft's path is no longer, so it fits too.
    const draft = isShared ? `${path.slice(0, -1)}~` : path
    const gid = isShared ? ((await gidOf(group)) ?? (await stat(dirname(path))).gid) : -1
    await rm(draft, { force: true })
    server.listen(draft)
    await once(server, 'listening')
    if (isShared) await chown(draft, -1, gid)
    await chmod(draft, isShared ? 0o660 : 0o600)
    await rename(draft, path)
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
      if (isShared) await rm(path, { force: true })
    },
  }
}

/** Asks getent, since the group may come from a directory service. */
async function gidOf(group: string | undefined): Promise<number | undefined> {
  if (group === undefined) return undefined
  const asked = promisify(execFile)('getent', ['group', group], { timeout: GETENT_MS })
  const [, , gid = ''] = (await asked.catch(() => ({ stdout: '' }))).stdout.split(':')
  return /^\d+$/.test(gid) ? Number(gid) : undefined
}
