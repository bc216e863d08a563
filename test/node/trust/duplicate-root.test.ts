/** A root detects another root with the same identity at its previous addresses. @mesh */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { systemRandom } from '../../../src/base/random.ts'
import { DuplicateRootDetector } from '../../../src/node/trust/duplicate-root.ts'
import { log, temporaryDirectory } from '../../store/support.ts'
import { bareAddress, host } from '../hosts.ts'
import { ManualClock } from '../manual-clock.ts'

test('duplicate-root: a copied root refuses to start while the original runs, and reports an original that starts later', async () => {
  using directory = temporaryDirectory()
  const clock = new ManualClock()
  const deps = { clock, random: systemRandom(), log }
  const original = await host(1)
  const self = { identity: directory.path, peerId: original.peerId }
  const address = bareAddress(original)
  const before = await DuplicateRootDetector.open(deps, self)
  await before.keep([`${address}/p2p/${original.peerId}`])
  await assert.rejects(DuplicateRootDetector.open(deps, self), { code: 'MESH0115', where: address })

  await original[Symbol.asyncDispose]()
  const moved = await DuplicateRootDetector.open(deps, self)
  await moved.keep(['/ip4/127.0.0.1/tcp/1'])
  const look = async (): Promise<string> => {
    clock.step(60_000)
    await moved.beat()
    return moved.problems().join()
  }
  assert.equal(await look(), '')
  {
    await using _ = await host(2, { listen: [address] })
    assert.equal(await look(), '', 'another node has that address now')
  }
  {
    await using _ = await host(1, { listen: [address] })
    assert.match(await look(), /^another root with the identity of this one runs at .*stop/)
  }
  assert.equal(await look(), '')
})
