/** Tests of syncing the authority's signed statements between two linked nodes. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openPeerLink, type PeerLink } from '../../../src/node/links/peer-link.ts'
import { TrustGossip } from '../../../src/node/trust/trust-gossip.ts'
import { encodeObject } from '../../../src/wire/codec/cbor.ts'
import type { FrameChannel } from '../../../src/wire/codec/frame-channel.ts'
import { isSameSet } from '../../../src/wire/core/set-digest.ts'
import { TrustState } from '../../../src/wire/trust/trust-state.ts'
import { CA_STATEMENT_BATCH_MAX } from '../../../src/wire/trust/trust-fact.ts'
import { TrustSyncResponse } from '../../../src/wire/work/work-messages.ts'
import { log, never, StepClock } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { signerOf } from '../../wire/samples.ts'
import { FIRST, POLICY, REVOCATION, say } from '../../wire/trust/samples.ts'
import { hello, until } from '../hosts.ts'

const clock = new StepClock()

class Node {
  readonly peerId: string
  readonly trustState = new TrustState(FIRST.peerId)
  readonly neighbours = new TrustGossip({
    clock,
    log,
    trustState: this.trustState,
    take: async (facts) => void this.trustState.take(facts),
  })
  /** Number of statements received in each call. */
  readonly heard: number[] = []

  constructor(name: string) {
    this.peerId = signerOf(name).peerId
  }

  link(channel: FrameChannel): Promise<PeerLink> {
    return openPeerLink(
      { channel, clock, log },
      {
        hello: hello(this.peerId, 'node'),
        handlers: () => ({
          onCall: async (call) => {
            assert(call.method === 'trust')
            this.heard.push(call.facts.length)
            return encodeObject(TrustSyncResponse, await this.neighbours.answer(call))
          },
        }),
        signal: never,
      },
    )
  }
}

const revocations = (from: number, count: number): Uint8Array<ArrayBuffer>[] =>
  Array.from({ length: count }, (_, n) =>
    say({ ...REVOCATION, holder: signerOf(`gone ${from + n}`).peerId }),
  )

test('trust-gossip: two linked nodes converge on the same trust statements, in bounded batches', async () => {
  const [child, parent] = [new Node('child'), new Node('parent')]
  const many = 2 * CA_STATEMENT_BATCH_MAX
  child.trustState.take(revocations(0, many + 1))
  parent.trustState.take([...revocations(many, many), say(POLICY)])
  const channels = memoryChannels({ remotePeers: [parent.peerId, child.peerId] })
  const [link] = await Promise.all([child.link(channels[0]), parent.link(channels[1])])
  child.neighbours.add(link, { isParent: true })
  await until(() => isSameSet(child.trustState.fingerprint, parent.trustState.fingerprint))
  assert.equal(parent.trustState.facts.length, 2 * many + 1)
  assert.equal(Math.max(...parent.heard), CA_STATEMENT_BATCH_MAX)
  link.close('the test has ended')
})
