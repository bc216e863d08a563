/** A real worker on a stepped clock, a root that records reports, and a holder with a store of its own. */
import { join } from 'node:path'
import { until } from '../../../scripts/cluster.ts'
import { systemClock } from '../../../src/base/clock.ts'
import { acceptanceChecks } from '../../../src/worker/host/acceptance-checks.ts'
import { openMaterializedTrees } from '../../../src/worker/inputs/materialized.ts'
import { Worker, type WorkerCommands } from '../../../src/worker/worker.ts'
import { inlineFileWorkers } from '../../../src/files/threads/file-workers.ts'
import { serveDirectJobs } from '../../../src/node/direct/job-server.ts'
import { WorkerLink, type OutgoingJob } from '../../../src/jobs/stream/worker-link.ts'
import type { BlobStore } from '../../../src/store/blob-store.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { openMemoryBlobStore } from '../../support/memory-blob-store.ts'
import type { Digest } from '../../../src/wire/core/digest.ts'
import type { SlotJob } from '../../../src/wire/work/slot-leases.ts'
import { Builds } from '../../worker/builds.ts'
import { log, turnOver } from '../../store/support.ts'
import { memoryChannels } from '../../support/memory-channel.ts'
import { BUILDER, OWNER } from '../../wire/samples.ts'
import { hello } from '../hosts.ts'
import { ManualClock } from '../manual-clock.ts'
import { slotLease } from './samples.ts'
import type { WorkerOutcome } from '../../../src/wire/api/direct-jobs.ts'
import { blobOf } from '../../../src/wire/core/tree.ts'

export interface Scene extends AsyncDisposable {
  readonly worker: Worker
  readonly stores: { readonly worker: BlobStore; readonly holder: BlobStore }
  readonly reports: SlotJob[][]
  /** The blobs for which the holder knows the worker as source. */
  readonly located: Digest[]
  readonly state: {
    isRootAway: boolean
    isRevoked: boolean
    hasUserland: boolean
    cancel: string[]
  }
  /** With `user`, the stream is that of a client with a delegation. */
  connect(
    holder?: string,
    user?: string,
  ): Pick<WorkerLink, 'close' | 'release'> & {
    run(job: OutgoingJob, signal: AbortSignal): Promise<WorkerOutcome>
  }
  order(orders: Partial<WorkerCommands>): void
  /** Leases a slot to CALLER on OWNER, and gives its attempt. */
  grant(): string
  pass(ms: number): Promise<void>
  /** The kinds of the slots' outcomes, once all have ended. */
  ended(): Promise<string[]>
}

export async function openScene(checks: readonly string[] = []): Promise<Scene> {
  const stack = new AsyncDisposableStack()
  const { directory, executor, sandbox } = stack.use(await Builds.open())
  const base = { clock: systemClock(), log, workers: inlineFileWorkers() }
  const store = stack.use(await openFsBlobStore(base, { directory: join(directory, 'store') }))
  const trees = stack.use(
    await openMaterializedTrees({ ...base, store }, { directory: join(directory, 'trees') }),
  )
  const clock = new ManualClock()
  const stores = { worker: store, holder: openMemoryBlobStore() }
  const state: Scene['state'] = {
    isRootAway: false,
    isRevoked: false,
    hasUserland: true,
    cancel: [],
  }
  const reports: SlotJob[][] = []
  const located: Digest[] = []
  const worker = new Worker(
    {
      clock,
      log,
      store,
      trees,
      executor,
      signer: BUILDER,
      onChange() {},
      // Nothing is fetched, so a job has only the inputs that came on its stream.
      async obtain(entries, { askClient }) {
        await askClient?.(await store.missing(entries.flatMap((entry) => blobOf(entry) ?? [])))
        return { peer: 0, mirror: 0, local: 0 }
      },
      hold: () => new DisposableStack(),
      checks: acceptanceChecks({ executor, onNote() {} }, { paths: checks, node: 'w1' }),
      hasUserland: () => state.hasUserland,
      async reportJobs(jobs) {
        if (state.isRootAway) throw new Error('the root is away')
        reports.push(jobs)
        return { againMs: 0, cancel: state.cancel }
      },
    },
    { name: 'w1', directory: join(directory, 'build'), mirrors: [] },
  )
  await worker.start()
  stack.defer(async () => {
    const stepping = setInterval(() => clock.step(1_000), 1)
    await worker.stop().finally(() => clearInterval(stepping))
  })
  const order: Scene['order'] = (orders) =>
    worker.take({ grants: [], limits: [], cancel: [], ack: [], ...orders })
  let slotCount = 0
  return {
    worker,
    stores,
    reports,
    located,
    state,
    order,
    connect(holder = OWNER.peerId, user?: string) {
      const [near, far] = memoryChannels({ remotePeers: [BUILDER.peerId, holder] })
      void serveDirectJobs(
        {
          clock,
          log,
          store,
          user,
          slots: worker.leased,
          isRevoked: () => state.isRevoked,
          onJob() {},
        },
        far,
      )
      const { record } = hello(holder, 'laptop')
      const link = new WorkerLink(
        {
          clock,
          log,
          self: () => record,
          onBuilt: (digests) => void located.push(...digests),
        },
        near,
      )
      return {
        run: (job, signal) => link.run(job, signal, stores.holder),
        release: link.release.bind(link),
        close: () => link.close(),
      }
    },
    grant() {
      const attempt = `a-slot00${++slotCount}`
      order({ grants: [slotLease(attempt, sandbox.method === 'none' ? 'host' : 'namespace')] })
      return attempt
    },
    async pass(ms) {
      await turnOver()
      for (let left = ms; left > 0; left -= 500) {
        clock.step(Math.min(left, 500))
        await turnOver()
      }
    },
    async ended() {
      await until('the slots have ended', () => worker.running.length === 0)
      return worker.finished.map(({ outcome }) => outcome.kind)
    },
    [Symbol.asyncDispose]: () => stack.disposeAsync(),
  }
}
