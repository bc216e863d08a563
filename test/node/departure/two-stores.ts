/** A leaving node and its successor, with real stores. The root and the network between them are functions. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { pino } from 'pino'
import { openCacheIndex } from '../../../src/node/caches/cache-index.ts'
import { HandOver } from '../../../src/node/departure/hand-over.ts'
import { openFsBlobStore, type FsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { isBlobEntry } from '../../../src/store/incomplete-entries.ts'
import {
  HandOverOffer,
  HandOverOfferRequest,
  HandOverOfferResponse,
  HandOverPlan,
  type NodeRemovalCheck,
} from '../../../src/wire/caches/hand-over.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import type { PeerRecord } from '../../../src/wire/trust/peer-record.ts'
import { log, never, StepClock, temporaryDirectory } from '../../store/support.ts'
import { replicatorOn } from '../../support/replicator.ts'
import { signerOf } from '../../wire/samples.ts'

interface StoreNode {
  readonly directory: string
  readonly record: PeerRecord
  readonly store: FsBlobStore
  readonly handOver: HandOver
}

export interface TwoStores {
  readonly clock: StepClock
  readonly a: StoreNode
  readonly b: StoreNode
  readonly plan: HandOverPlan
  /** Tests replace these to inject faults. */
  readonly network: {
    plan: () => HandOverPlan
    offer: (offer: HandOverOffer) => Promise<HandOverOfferResponse>
    copy: (entries: readonly Entry[]) => Promise<void>
  }
  readonly check: (how?: { readonly handsOver: boolean }) => Promise<NodeRemovalCheck>
  /** Runs the hand-over of a stop, and returns its log line. */
  readonly leave: (signal?: AbortSignal) => Promise<string>
}

const packed = (bytes: Uint8Array): object => ({ packed: Buffer.from(bytes).toString('base64') })

export async function openTwoStores(
  t: TestContext,
  roleOfA: 'store' | 'worker' = 'store',
  { isEphemeral = false } = {},
): Promise<TwoStores> {
  const stack = new AsyncDisposableStack()
  t.after(() => stack.disposeAsync())
  const clock = new StepClock()
  const lines: string[] = []
  const ask = async (path: string, body: string): Promise<object> => {
    if (path === '/api/hand-over-plan') return packed(encodeObject(HandOverPlan, network.plan()))
    const bytes = Buffer.from(HandOverOfferRequest.parse(JSON.parse(body)).offer, 'base64')
    const answer = await network.offer(decodeObject(HandOverOffer, bytes, 'offer'))
    return packed(encodeObject(HandOverOfferResponse, answer))
  }
  const open = async (name: string, role: typeof roleOfA): Promise<StoreNode> => {
    const directory = stack.use(temporaryDirectory()).path
    const signer = signerOf(name)
    const record = { peerId: signer.peerId, name, roles: [role], addresses: [], http: null }
    const store = stack.use(
      await openFsBlobStore({ clock, log }, { directory: join(directory, 'store') }),
    )
    const handOver = new HandOver({
      clock,
      store,
      ask,
      signal: never,
      saver: undefined,
      isOnlyRoot: false,
      log: pino({}, { write: (line) => void lines.push(line) }),
      self: () => record,
      storeDirectory: join(directory, 'store'),
      isEphemeral: () => isEphemeral,
      recentOutputs: () => [],
      replicator: stack.use(replicatorOn(clock)),
      blobs: {
        index: { stores: async () => [b.record] },
        push: (entries) => network.copy(entries).then(() => 0),
        obtain: (entries) => network.copy(entries).then(() => ({ local: 0, peer: 0, mirror: 0 })),
      },
      caches: {
        index: stack.use(await openCacheIndex({ clock, log, signer }, { data: directory })),
        catalog: { self: undefined, current: undefined, refresh: () => assert.fail(), wake() {} },
        get: () => assert.fail('the nodes have no caches'),
        ifOpen: async () => undefined,
      },
    })
    return { directory, record, store, handOver }
  }
  const [a, b] = [await open('a', roleOfA), await open('b', 'store')]
  const successors = [{ record: b.record, isKeeper: true }]
  const plan: HandOverPlan = { successors, outputs: [], sources: [], images: [], isCut: false }
  const network: TwoStores['network'] = {
    plan: () => plan,
    offer: async (offer) =>
      (await b.handOver.answer({ kind: 'offer', from: a.record, offer })).lacking ?? assert.fail(),
    async copy(entries) {
      for (const { digest, size } of await b.store.missing(entries.filter(isBlobEntry)))
        await b.store.put((await a.store.read(digest, size)) ?? assert.fail())
    },
  }
  return {
    clock,
    a,
    b,
    plan,
    network,
    async check({ handsOver } = { handsOver: false }) {
      for (;;) {
        const { check } = await a.handOver.answer({ kind: 'check', handsOver })
        if (check !== undefined) return check
      }
    },
    async leave(signal = never) {
      await clock.run(a.handOver.leave({ rootWaitMs: 10_000, signal }), 10)
      a.handOver.report()
      return lines.at(-1) ?? ''
    },
  }
}
