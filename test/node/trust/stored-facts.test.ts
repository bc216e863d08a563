/** Tests that revocations and the policy are stored before they are sent, and are still sent if storing fails. */
import assert from 'node:assert/strict'
import { cpSync, existsSync, mkdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { identityDirectory } from '../../../src/node/process/identity.ts'
import { StepClock } from '../../store/support.ts'
import { copyDirectory } from '../../support/copy-directory.ts'
import { memberOf, registrarOf, rootOf, tokenOf } from './meshes.ts'

type Node = Awaited<ReturnType<typeof rootOf>>

const ORDER = { reason: 'lost', sinceWallMs: 0, by: 'ann' }
const clock = new StepClock()

async function opened(t: TestContext, opening: Promise<Node>): Promise<Node> {
  const node = await opening
  t.after(async () => {
    await node.trust[Symbol.asyncDispose]()
    rmSync(node.directory, { recursive: true, force: true })
  })
  return node
}

const fileOf = ({ directory }: Node): string => join(identityDirectory(directory), 'trust-facts')
const hasStored = (node: Node, name: string): boolean =>
  existsSync(fileOf(node)) && readFileSync(fileOf(node)).includes(name)

test('stored-facts: a revocation is on disk before it is forwarded or served', async (t) => {
  const root = await opened(t, rootOf({ clock }))
  await opened(t, memberOf(root, { clock, name: 'stolen' }))
  const stored: boolean[] = []
  root.trust.onFacts(() => stored.push(hasStored(root, 'stolen')))
  const desk = registrarOf(root.trust)
  const revoking = desk.revoke(desk.find('stolen'), ORDER)
  // A peer's sync request is answered only after this call.
  await root.trust.take([])
  stored.push(hasStored(root, 'stolen'))
  await revoking
  assert.deepEqual(stored, [true, true])
})

test('stored-facts: a revocation that cannot be stored is passed on, reported, and stored later', async (t) => {
  const root = await opened(t, rootOf({ clock }))
  await opened(t, memberOf(root, { clock, name: 'stolen' }))
  // A directory at the file's path makes the write fail.
  mkdirSync(fileOf(root))
  const told: string[] = []
  root.trust.onFacts((facts) => told.push(...facts.map(({ fact }) => fact.type)))
  const desk = registrarOf(root.trust)
  for (let time = 0; time < 2; time++) {
    await desk.revoke(desk.find('stolen'), ORDER)
    await assert.rejects(root.trust.checkStored('stolen is revoked'), {
      code: 'MESH0505',
      message: /^stolen is revoked, but root could not store that: EISDIR/,
    })
  }
  assert.deepEqual(told, ['revocation'])
  assert.match(root.trust.problems().join(), /are in force, but not stored: EISDIR/)
  rmSync(fileOf(root), { recursive: true })
  await root.trust.beat(() => assert.fail('a root asks nobody'))
  assert.deepEqual([hasStored(root, 'stolen'), root.trust.problems()], [true, []])
})

test("stored-facts: after a crash during a revocation, the member's tokens are revoked at the next start", async (t) => {
  const root = await opened(t, rootOf({ clock }))
  await opened(t, memberOf(root, { clock, name: 'stolen', order: { uses: 5 } }))
  await tokenOf(root)
  await root.trust[Symbol.asyncDispose]()
  const crashed = `${root.directory}-crashed`
  copyDirectory(root.directory, crashed)
  const desk = registrarOf((await opened(t, rootOf({ clock, directory: root.directory }))).trust)
  await desk.revoke(desk.find('stolen'), ORDER)
  cpSync(fileOf(root), fileOf({ ...root, directory: crashed }))
  const { tokens } = registrarOf((await opened(t, rootOf({ clock, directory: crashed }))).trust)
  assert.deepEqual(Object.fromEntries(tokens.map((one) => [one.usesMax, one.revokedBy])), {
    1: undefined,
    5: 'ann',
  })
})
