/** The first start of a machine that was given a join token in a file: the node joins as soon as the root answers. */
import { readFile } from 'node:fs/promises'
import { backoffMs } from '../../../base/backoff.ts'
import { sleep } from '../../../base/clock.ts'
import { MeshError, messageOf } from '../../../base/errors.ts'
import { keepAlive } from '../../../base/keep-alive.ts'
import { decodeTextOrThrow } from '../../../base/text.ts'
import type { Config } from '../../config/config.ts'
import type { ProcessServices } from '../node-system.ts'
import { hasJoined } from './has-joined.ts'
import { formatJoinResult, joinNode } from './join-node.ts'

const AGAIN = { firstMs: 1_000, maxMs: 10_000 }

/**
 * Joins the mesh unless the node already has. Retries while the root is unreachable, since machines may boot in any
 * order. Throws MESH0104 or MESH0110 for a bad token file, and the errors of `joinNode`.
 */
export async function joinAtStart(config: Config, system: ProcessServices): Promise<void> {
  const { joinTokenFile } = config
  if (joinTokenFile === undefined || (await hasJoined(config.data))) return
  using _ = keepAlive()
  let told = ''
  for (let attempt = 1; ; attempt++) {
    try {
      // Reread the file on each attempt, since the token may have been replaced.
      const text = await readTokenFile(joinTokenFile)
      const joined = await joinNode(text, config, system, { hasNewKey: false, isForced: false })
      if (config.log.format === 'pretty')
        system.err(formatJoinResult(joined, config, { runs: true }))
      return
    } catch (error) {
      if (!isWorthWaiting(error, system)) throw error
      const message = messageOf(error)
      if (message !== told)
        (await system.createLogger(config.log)).warn(
          { err: error },
          'the root does not answer; this node joins when it does',
        )
      told = message
      await sleep(system.clock, backoffMs(system.random, attempt, AGAIN))
    }
  }
}

/** Returns whether to retry: only after a failed dial, and not under systemd, which reports and retries failed starts. */
const isWorthWaiting = (error: unknown, { env }: ProcessServices): error is MeshError =>
  error instanceof MeshError &&
  error.code === 'MESH0120' &&
  error.cause !== undefined &&
  env['NOTIFY_SOCKET'] === undefined

export async function readTokenFile(path: string): Promise<string> {
  let bytes: Uint8Array
  try {
    bytes = await readFile(path)
  } catch (error) {
    throw new MeshError('MESH0104', `the join token cannot be read: ${messageOf(error)}`, {
      where: path,
      cause: error,
    })
  }
  const text = decodeTextOrThrow(bytes, path)
  if (text.trim() === '')
    throw new MeshError('MESH0110', 'the file for the join token is empty', {
      where: path,
      hints: ['put there what this prints at the root: mesh token create --quiet'],
    })
  return text
}
