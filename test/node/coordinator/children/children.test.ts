/** Which of two connections with the same identity a coordinator keeps. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { LocalBlobIndex } from '../../../../src/node/coordinator/blobs/local-blob-index.ts'
import { ChildConnections } from '../../../../src/node/coordinator/children/children.ts'
import type { PeerLink } from '../../../../src/node/links/peer-link.ts'
import { peerOf } from '../../../scheduler/samples.ts'
import { log, random } from '../../../store/support.ts'
import { hello } from '../../hosts.ts'
import { Bench } from '../../owner-bench.ts'

const W1 = peerOf('w1')

function unused(): never {
  assert.fail('not used here')
}

function childrenOf({ clock, owner }: Bench): ChildConnections {
  const self = () => hello(peerOf('root'), 'root').record
  const locator = new LocalBlobIndex({
    clock,
    random,
    log,
    self,
    recordOf: () => undefined,
    nameOf: () => undefined,
    stores: () => [],
    callDown: unused,
    search: unused,
    tell: unused,
  })
  return new ChildConnections({
    driver: owner,
    locator,
    log,
    self,
    onBelow() {},
    onWork: unused,
    standingOf: unused,
    policy: unused,
    judge: unused,
  })
}

/** Returns a link from w1. `boot` identifies its process. */
function linkOf(boot: string) {
  const reasons: string[] = []
  return {
    peerId: W1,
    remote: { ...hello(W1, 'w1'), boot },
    requestSync: unused,
    requestDesired() {},
    call: unused,
    stream: unused,
    isHeard: true,
    close: (reason: string) => void reasons.push(reason),
    closed: new Promise<string>(() => {}),
    reasons,
  }
}

test('children: a clone is refused while the original responds, and replaces a silent one', async () => {
  await using bench = await Bench.open()
  const children = childrenOf(bench)
  const arrive = ({ remote: { boot } }: PeerLink): void =>
    children.checkArrival({
      peerId: W1,
      name: 'w1',
      start: { id: boot, place: boot },
      address: '/ip4/127.0.0.1/tcp/1',
    })
  const [original, clone] = [linkOf('original'), linkOf('clone')]
  arrive(original)
  children.attach(original, unused)

  assert.throws(() => arrive(clone), {
    code: 'MESH0115',
    message: /original \(127.0.0.1\) is connected, clone \(127.0.0.1\) is refused$/,
  })
  // The clone may have passed its handshake before the original connected.
  assert.throws(() => children.attach(clone, unused), { code: 'MESH0115' })
  assert.equal(children.link(W1), original)
  assert.deepEqual(original.reasons, [])

  original.isHeard = false
  arrive(clone)
  children.attach(clone, unused)
  assert.equal(children.link(W1), clone)
  assert.deepEqual(original.reasons, ['the same node has connected again'])
})
