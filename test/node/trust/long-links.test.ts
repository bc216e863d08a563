/** Tests of links that outlive the certificates presented in their handshake. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { pino } from 'pino'
import { z } from 'zod'
import { systemClock, type Clock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { joinMesh } from '../../../src/node/program/join/join-mesh.ts'
import { identityDirectory, openIdentity } from '../../../src/node/process/identity.ts'
import { readMembership, writeMembership } from '../../../src/node/trust/membership-file.ts'
import { JobView } from '../../../src/wire/api/api.ts'
import { verifyCertificateSignature } from '../../../src/wire/trust/certificate.ts'
import { decodeJoinToken } from '../../../src/wire/trust/join-token.ts'
import { HEARTBEAT_MS } from '../../../src/wire/work/work-messages.ts'
import { DAY_MS } from '../../wire/trust/samples.ts'
import { until } from '../hosts.ts'
import { mesh, ownClient, startNode, tokenFrom } from '../nodes-here.ts'

/** A clock with adjustable wall time and ten times faster heartbeats. */
class Calendar implements Clock {
  readonly #clock = systemClock()
  #aheadMs = 0
  #beats = 0

  nowMs(): number {
    return this.#clock.nowMs()
  }
  wallMs(): number {
    return this.#clock.wallMs() + this.#aheadMs
  }
  setTimer(...[delayMs, fire]: Parameters<Clock['setTimer']>): ReturnType<Clock['setTimer']> {
    if (delayMs !== HEARTBEAT_MS) return this.#clock.setTimer(delayMs, fire)
    return this.#clock.setTimer(delayMs / 10, () => {
      fire()
      this.#beats += 1
    })
  }
  /** Sets the wall time and waits until both nodes have seen it. */
  async setTo(wallMs: number): Promise<void> {
    this.#aheadMs += wallMs - this.wallMs()
    const beats = this.#beats
    await until(() => this.#beats > beats + 3)
  }
}

test("long-links: a member's results are still accepted after its first certificate has expired", async (t) => {
  const clock = new Calendar()
  const log = pino({ level: 'silent' })
  const root = await startNode(t, 'root', { clock, flags: ['--builder-tag', 'release'] })
  const token = decodeJoinToken(
    await tokenFrom(t, root, ['worker', 'store'], { tags: ['release'] }),
  )
  let identity = ''
  await startNode(t, 'w1', {
    clock,
    roles: 'worker,store',
    flags: root.ready.listen.flatMap((address) => ['--parent', address]),
    async prepare(directory) {
      identity = identityDirectory(directory)
      const options = { name: 'w1', program: '0', signal: t.signal }
      const own = await openIdentity({ random: systemRandom() }, { directory })
      const { membership } = await joinMesh({ clock, log }, { ...options, token, identity: own })
      await writeMembership(identity, membership)
    },
  })
  const endMs = async (): Promise<number> => {
    const { certificate } = (await readMembership(identity)) ?? assert.fail('it has not joined')
    return verifyCertificateSignature(certificate).notAfterWallMs
  }
  const client = await ownClient(t, root)
  const build = async (text: string): Promise<string | undefined> => {
    await mesh({ MESH_SOCKET: root.ready.socket }, 'run', '--', 'echo', text)
    return (await client.json(z.array(JobView), '/api/jobs'))[0]?.state
  }

  assert.equal(await build('first'), 'done')
  const firstMs = await endMs()
  do await clock.setTo(firstMs - 15 * DAY_MS)
  while ((await endMs()) === firstMs)
  await clock.setTo(firstMs + 1)
  await clock.setTo(firstMs + DAY_MS)
  assert.equal(await build('second'), 'done')
})
