/**
 * Follows the CPU share that the daemon grants to a local build outside the mesh.
 *
 * If the daemon is lost, the build keeps its current share until the client reconnects.
 */
import { request } from 'node:http'
import { backoffMs } from '../../base/backoff.ts'
import { sleep } from '../../base/clock.ts'
import { isErrorCode, MeshError, messageOf } from '../../base/errors.ts'
import { Problem } from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { LocalBuildCpuGrant, type LocalBuild } from '../../wire/machines/local-build.ts'
import type { Context } from '../../client/invocation/context.ts'
import { pathOf } from '../../wire/routes/route-path.ts'
import { tryParseJson } from '../../base/json.ts'

const RETRY = { firstMs: 500, maxMs: 10_000 } as const
/** Maximum length of a line from the daemon, which should contain only a number. */
const LINE_CHARS_MAX = 1024
const CLOSED = 'the daemon closed the connection'

export interface CpuShareWatchOptions {
  /** Finds the daemon's socket; called again for each reconnect. Throws MESH0101. */
  readonly locate: () => Promise<string>
  readonly onShare: (cpus: number) => void
  /** Called when the connection is lost. The build keeps its current share. */
  readonly onLost: (why: string) => void
  readonly signal: AbortSignal
}

/** Returns the initial share, then reports updates to `onShare` until `signal` aborts. Throws the daemon's errors. */
export async function watchCpuShare(
  { clock, random }: Pick<Context, 'clock' | 'random'>,
  build: LocalBuild,
  source: CpuShareWatchOptions,
): Promise<number> {
  const first = await connect(await source.locate(), build, source)
  void keep()
  return first.cpus

  async function keep(): Promise<void> {
    let { lost } = first
    for (let attempt = 1; ; attempt++) {
      const why = await lost
      if (source.signal.aborted) return
      if (attempt === 1) source.onLost(why)
      try {
        await sleep(clock, backoffMs(random, attempt, RETRY), source.signal)
        const again = await connect(await source.locate(), build, source)
        source.onShare(again.cpus)
        lost = again.lost
        attempt = 0
      } catch (error) {
        lost = Promise.resolve(messageOf(error))
      }
    }
  }
}

/** Connects to the daemon once. Returns the initial CPU share, and a promise for the reason of the disconnect. */
function connect(
  socketPath: string,
  build: LocalBuild,
  { onShare, signal }: CpuShareWatchOptions,
): Promise<{ readonly cpus: number; readonly lost: Promise<string> }> {
  return new Promise((resolve, reject) => {
    const lost = Promise.withResolvers<string>()
    const call = request({
      socketPath,
      path: pathOf('POST /api/local-builds'),
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      agent: false,
      signal,
    })
    call.once('error', (error) => {
      reject(error)
      lost.resolve(messageOf(error))
    })
    call.once('response', (response) => {
      let text = ''
      let isFirst = true
      response.setEncoding('utf8')
      response.on('data', (piece: string) => {
        text += piece
        if (response.statusCode !== 200) return
        try {
          for (let end = text.indexOf('\n'); end !== -1; end = text.indexOf('\n')) {
            const { cpus } = parseWith(LocalBuildCpuGrant, JSON.parse(text.slice(0, end)), 'share')
            text = text.slice(end + 1)
            if (isFirst) resolve({ cpus, lost: lost.promise })
            else onShare(cpus)
            isFirst = false
          }
          if (text.length > LINE_CHARS_MAX) throw new Error('a line without an end')
        } catch (error) {
          response.destroy(error instanceof Error ? error : undefined)
        }
      })
      response.once('error', (error) => lost.resolve(messageOf(error)))
      response.once('close', () => {
        lost.resolve(CLOSED)
        // The rejection has no effect if the daemon has already sent a CPU share.
        reject(refusalOf(response.statusCode ?? 500, text))
      })
    })
    call.end(JSON.stringify(build))
  })
}

function refusalOf(status: number, text: string): Error {
  const parsed = Problem.safeParse(tryParseJson(text))
  if (parsed.success && isErrorCode(parsed.data.code))
    return new MeshError(parsed.data.code, parsed.data.detail, { hints: parsed.data.hints })
  return new MeshError('MESH0101', `the daemon answered ${status} and told no share`, {
    hints: ['run without it: mesh jobserver --no-daemon'],
  })
}
