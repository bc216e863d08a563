/**
 * `mesh cache go NAME`, a GOCACHEPROG. The go command fails if this program exits early and blocks while it hangs, so
 * configuration, disk and network errors are only warnings on stderr.
 */
import { MeshError, messageOf } from '../../../base/errors.ts'
import type { Arguments } from '../../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../../client/invocation/context.ts'
import { printableLine } from '../../../client/text/style.ts'
import { configuredCacheUrl, openCacheHttpClient } from './endpoint.ts'
import { openLocalCache, type LocalGoCache } from './local-cache.ts'
import type { GoObject } from './object-files.ts'
import { RemoteCache } from './remote-cache.ts'
import { GoCacheRequestReader, type GoCacheRequest } from './requests.ts'

/** Maximum number of concurrent lookups. Further requests wait in the pipe. */
const GO_LOOKUPS_MAX = 64
const EXIT_INTERRUPTED = 130

interface Caches {
  readonly local: LocalGoCache
  readonly remote: RemoteCache
}

export async function serveGoCacheProtocol(context: Context, args: Arguments): Promise<number> {
  const name = args.operand(0)
  if (context.stdin.isTTY)
    throw new MeshError('MESH0002', 'mesh cache go is started by the go command, 1.24 or newer', {
      hints: [`export GOCACHEPROG="mesh cache go ${name}"`],
    })
  const tell = (text: string): void =>
    void printLines(context.stderr, [printableLine(`mesh cache go ${name}: ${text}`)])
  const remote = new RemoteCache({
    clock: context.clock,
    open: () => openCacheHttpClient(context, args),
    tell,
  })
  // Keep serving after the first Ctrl-C: go receives it too, but still waits for its responses.
  let isInterrupted = false
  using _ = context.onInterrupt(() => {
    if (isInterrupted) context.leave(EXIT_INTERRUPTED)
    isInterrupted = true
    remote.stop()
  })
  await printJson(context.stdout, { ID: 0, KnownCommands: ['get', 'put', 'close'] })
  let closing: GoCacheRequest | undefined
  {
    await using local = await openLocalCache(context, {
      scope: `${configuredCacheUrl(context, args)} ${name}`,
      tell,
    })
    closing = await serve(context, { local, remote })
    await remote.close()
  }
  if (closing !== undefined) await printJson(context.stdout, { ID: closing.ID })
  return 0
}

/** Serves requests. Returns the `close` request once all others are answered, or undefined at the end of input. */
async function serve(
  { stdin, stdout }: Context,
  caches: Caches,
): Promise<GoCacheRequest | undefined> {
  const requests = new GoCacheRequestReader(stdin)
  const lookups = new Set<Promise<void>>()
  for (;;) {
    const request = await requests.next()
    if (request === undefined || request.Command === 'close') {
      await Promise.all(lookups)
      return request
    }
    const { ID, Command, ActionID } = request
    if (Command === 'get' && ActionID !== undefined) {
      const lookup: Promise<void> = get(caches, ActionID)
        .then((object) =>
          printJson(stdout, { ID, ...(object === undefined ? { Miss: true } : answerOf(object)) }),
        )
        .finally(() => lookups.delete(lookup))
      lookups.add(lookup)
      if (lookups.size >= GO_LOOKUPS_MAX) await Promise.race(lookups)
    } else if (Command === 'put' && ActionID !== undefined) {
      const incoming = {
        digest: request.OutputID ?? '',
        size: request.BodySize,
        pieces: requests.body(),
      }
      const answer = await caches.local.add(ActionID, incoming).then(
        (object) => {
          caches.remote.upload(ActionID, object)
          return { DiskPath: object.path }
        },
        (error: unknown) => ({ Err: messageOf(error) }),
      )
      await printJson(stdout, { ID, ...answer })
    } else await printJson(stdout, { ID, Err: `mesh does not know this request: ${Command}` })
  }
}

async function get({ local, remote }: Caches, action: string): Promise<GoObject | undefined> {
  return local.find(action) ?? remote.fetch(action, (incoming) => local.add(action, incoming))
}

const answerOf = ({ digest, size, path }: GoObject): object => ({
  OutputID: Buffer.from(digest, 'hex').toString('base64'),
  Size: size,
  DiskPath: path,
})
