/** Direct jobs on a node: sends its clients' jobs to workers, runs other nodes' jobs, and relays job connections. */
import type { ServerResponse } from 'node:http'
import { BoundedMap } from '../../base/bounded-map.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import { jobKey } from '../../wire/jobs/derivation.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import type { Digest } from '../../wire/core/digest.ts'
import type { DirectJob, WorkerOutcome } from '../../wire/api/direct-jobs.ts'
import { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { EarlyOutputSink } from '../../wire/jobs/compile-action.ts'
import { DirectJobTransport, type DirectJobTransportDeps } from './direct-job-transport.ts'
import { serveDirectJobs, type ServeDirectJobsDeps } from './job-server.ts'
import { workerResponseOf, outcomeFromWorkerResponse } from '../../jobs/stream/outcomes.ts'
import { WorkerLink, type OutgoingJob } from '../../jobs/stream/worker-link.ts'
import { acceptHttpChannel } from '../../io/net/http-channel.ts'
import type { Delegation } from '../../wire/trust/delegation.ts'
import { JOB_FRAME_BYTES_MAX } from '../../wire/work/job-messages.ts'
import type { Signer } from '../../wire/core/signature.ts'

/** Maximum number of workers with an open stream; jobs for further workers count as lost. */
const WORKER_LINKS_MAX = 2_048
const CONNECT_MS_MAX = 5_000
/** Delay before redialing an unreachable worker. */
const REDIAL_MS = 2_000
/** Maximum number of job streams from the clients of one node. */
const CLIENT_STREAMS_MAX = 128
const RELEASE_MS_MAX = 1_000
/** Number of inline blobs that take about as long to store as one job takes to handle. */
const BLOBS_PER_JOB = 16

export interface DirectJobs {
  /**
   * Runs the job in a slot of its worker. An abort cancels the job, and throws the signal's reason. Throws MESH0210 for a
   * malformed record.
   */
  run(
    job: DirectJob,
    user: string,
    signal: AbortSignal,
    onEarly?: EarlyOutputSink,
  ): Promise<WorkerOutcome>
  /** Ends the session's slots on the workers that got its jobs. Never rejects. */
  release(session: string, user: string): Promise<void>
  /** Serves the job stream of an authenticated client. Returns false, without responding, if it cannot. */
  readonly accept: (from: Delegation, response: ServerResponse) => boolean
}

interface DirectDeps extends DirectJobTransportDeps, Pick<ServeDirectJobsDeps, 'isRevoked'> {
  readonly store: BlobStore
  readonly signer: Signer
  /** The local worker's slots; undefined on a node without a worker. */
  readonly slots: ServeDirectJobsDeps['slots'] | undefined
}

/** Registers the job stream protocols. The streams close when the libp2p host does. */
export async function openDirectJobs(
  deps: DirectDeps,
  { isStore }: { readonly isStore: boolean },
): Promise<DirectJobs> {
  const { slots, host } = deps
  const jobTransport = new DirectJobTransport(deps)
  if (isStore) await jobTransport.forward()
  if (slots !== undefined)
    await jobTransport.accept((channel, neighbour) => {
      const onJob = (blobCount: number): void =>
        host.worked(neighbour, 1 + blobCount / BLOBS_PER_JOB)
      const announceNow = (): void => void deps.blobs.index.announcer.known()
      return serveDirectJobs({ ...deps, slots, onJob, announceNow }, channel)
    })
  const holder = new Holder(deps, jobTransport)
  const clients = new Set<{ readonly issuer: string }>()
  return {
    run: holder.run.bind(holder),
    release: holder.release.bind(holder),
    accept({ issuer, user }, response) {
      const others = [...clients].filter((one) => one.issuer === issuer)
      if (slots === undefined || others.length >= CLIENT_STREAMS_MAX) return false
      const client = { issuer }
      clients.add(client)
      const channel = acceptHttpChannel(response, {
        remotePeer: issuer,
        frameBytesMax: JOB_FRAME_BYTES_MAX,
      })
      void serveDirectJobs({ ...deps, slots, user, onJob() {} }, channel).then(() =>
        clients.delete(client),
      )
      return true
    },
  }
}

class Holder {
  readonly #deps: DirectDeps
  readonly #jobTransport: DirectJobTransport
  readonly #links = new Map<string, WorkerLink>()
  readonly #opening = new Map<string, Promise<WorkerLink | undefined>>()
  readonly #redialAtMs = new BoundedMap<string, number>(WORKER_LINKS_MAX)

  constructor(deps: DirectDeps, jobTransport: DirectJobTransport) {
    this.#deps = deps
    this.#jobTransport = jobTransport
  }

  async run(
    { session, worker, derivation }: DirectJob,
    user: string,
    signal: AbortSignal,
    onEarly?: EarlyOutputSink,
  ): Promise<WorkerOutcome> {
    const { signer, isRevoked, store } = this.#deps
    const record = decodeObject(PeerRecord, Buffer.from(worker, 'base64'), 'record of a worker')
    const resolved = resolveDerivation(derivation, () => undefined)
    if (resolved === undefined || isRevoked(record.peerId)) return { kind: 'bounced' }
    const job = { session, user, derivation, resolved, onEarly }
    if (record.peerId === signer.peerId)
      return await raceWithAbort(this.#runHere(job, signal), signal)
    const link =
      this.#links.get(record.peerId) ?? (await raceWithAbort(this.#connect(record), signal))
    return (await link?.run(job, signal, store)) ?? { kind: 'lost', mayHaveStarted: false }
  }

  async release(session: string, user: string): Promise<void> {
    const { clock, signer, slots } = this.#deps
    const releases = [...this.#links.values()].map((link) => link.release(session, user))
    if (slots !== undefined) releases.push(slots.release({ holder: signer.peerId, session, user }))
    await withTimeoutFallback(clock, Promise.allSettled(releases), {
      limitMs: RELEASE_MS_MAX,
      late: [],
    })
  }

  async #runHere(
    { session, user, derivation, resolved, onEarly }: OutgoingJob,
    signal: AbortSignal,
  ): Promise<WorkerOutcome> {
    const { peerId } = this.#deps.signer
    const pool = await this.#deps.slots?.poolFor({ holder: peerId, session, user }, derivation)
    const done = await pool?.run({
      derivation,
      peers: [],
      dropped: signal,
      cancelled: signal,
      onEarly,
    })
    return outcomeFromWorkerResponse(workerResponseOf(0, done), {
      name: derivation.name,
      key: jobKey(resolved),
      worker: peerId,
    })
  }

  async #connect(worker: PeerRecord): Promise<WorkerLink | undefined> {
    const { clock } = this.#deps
    const { peerId } = worker
    let opening = this.#opening.get(peerId)
    if (opening === undefined) {
      const isFull = this.#links.size + this.#opening.size >= WORKER_LINKS_MAX
      if (isFull || clock.nowMs() < (this.#redialAtMs.get(peerId) ?? -Infinity)) return undefined
      const link = this.#open(worker).finally(() => this.#opening.delete(peerId))
      opening = withTimeoutFallback(clock, link, { limitMs: CONNECT_MS_MAX, late: undefined })
      this.#opening.set(peerId, opening)
    }
    return await opening
  }

  async #open(worker: PeerRecord): Promise<WorkerLink | undefined> {
    const { clock, log, host, blobs } = this.#deps
    const { peerId } = worker
    const onBuilt = (digests: readonly Digest[]): void => {
      host.worked(peerId, 1)
      blobs.index.told({ peers: [worker], providers: digests.map((digest) => [digest, [0]]) })
    }
    try {
      const link = new WorkerLink({ ...this.#deps, onBuilt }, await this.#jobTransport.open(worker))
      this.#links.set(peerId, link)
      void link.closed.then(() => this.#links.delete(peerId))
      return link
    } catch (error) {
      log.info({ err: error, peer: worker.name }, 'worker was not reached for direct jobs')
      this.#redialAtMs.setNewest(peerId, clock.nowMs() + REDIAL_MS)
      return undefined
    }
  }
}
