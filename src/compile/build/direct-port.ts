/** Sends a build's direct jobs on the resident process's own streams to the workers, or else through its node. */
import { BoundedMap } from '../../base/bounded-map.ts'
import { messageOf } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { withTimeoutFallback } from '../../base/timeout-fallback.ts'
import type { Client } from '../../client/api/client.ts'
import { NodePort } from '../../client/remote/node-port.ts'
import { canServeInputsOnDemand } from '../../jobs/input-routes.ts'
import type { DirectJobApi, SlotHooks, SlotOutcome } from '../../jobs/port.ts'
import { WorkerLink } from '../../jobs/stream/worker-link.ts'
import type { Clock } from '../../base/clock.ts'
import type { DirectJob } from '../../wire/api/direct-jobs.ts'
import { WorkerAccess } from '../../wire/api/node-access.ts'
import { decodeObject } from '../../wire/codec/cbor.ts'
import type { Digest } from '../../wire/core/digest.ts'
import { resolveDerivation } from '../../wire/jobs/derivation-fields.ts'
import { DELEGATION_TTL_MS } from '../../wire/trust/delegation.ts'
import { PeerRecord } from '../../wire/trust/peer-record.ts'
import type { JobInputs } from './job-inputs.ts'
import type { OutputDownloads } from './output-downloads.ts'
import { throughNode } from './through-node.ts'

const WORKERS_MAX = 2_048
const RELEASE_MS_MAX = 1_000
const NO_ACCESS: WorkerAccess = { access: null, user: '', entry: '' }

type Note = (event: string) => void

/** Streams outlast a build, so that the next one sends only what has changed. An evicted one closes when it is idle. */
const links = new BoundedMap<string, Promise<WorkerLink | undefined>>(WORKERS_MAX)

async function linkOf(
  clock: Clock,
  { access, user, entry }: WorkerAccess,
  note: Note,
): Promise<WorkerLink | undefined> {
  if (access === null) return undefined
  const key = `${access.peerId} ${access.seq} ${user} ${entry}`
  let opening = links.get(key)
  if (opening === undefined) {
    const record = decodeObject(PeerRecord, Buffer.from(entry, 'base64'), 'record of the node')
    const warn = (fields: object, message: string): void =>
      note('err' in fields ? `${message}: ${messageOf(fields.err)}` : message)
    const deps = { clock, log: { info: warn, warn }, self: () => record, onBuilt() {} }
    opening = new NodePort(clock, access)
      .openJobStream()
      .then((channel) => channel && new WorkerLink(deps, channel))
    links.set(key, opening)
    void opening.then((link) => link?.closed).then(() => links.delete(key))
  }
  return await opening
}

export class DirectPort implements DirectJobApi {
  readonly #client: Client
  readonly #inputs: JobInputs
  readonly #downloads: OutputDownloads
  readonly #note: Note
  readonly #throughNode: DirectJobApi
  /** By the worker's encoded record. */
  readonly #accesses = new BoundedMap<
    string,
    { readonly answer: Promise<WorkerAccess>; readonly untilWallMs: number }
  >(WORKERS_MAX)
  /** The streams that this build has used, each with the user's name on it. */
  readonly #used = new BoundedMap<WorkerLink, string>(WORKERS_MAX)

  constructor(
    client: Client,
    inputs: JobInputs,
    downloads: OutputDownloads,
    note: Note = () => undefined,
  ) {
    this.#note = note
    this.#client = client
    this.#inputs = inputs
    this.#downloads = downloads
    this.#throughNode = throughNode(client)
  }

  async run(job: DirectJob, signal: AbortSignal, hooks?: SlotHooks): Promise<SlotOutcome> {
    const { session, worker, derivation } = job
    const access = await raceWithAbort(this.#accessTo(worker), signal)
    const link = await raceWithAbort(linkOf(this.#client.context.clock, access, this.#note), signal)
    const resolved = resolveDerivation(derivation, () => undefined)
    if (link === undefined || resolved === undefined) {
      this.#note(
        `${derivation.name} goes through the node, since its worker cannot be reached directly`,
      )
      return await this.#throughNode.run(job, signal, hooks)
    }
    const { user } = access
    this.#used.set(link, user)
    const blobs = new Map<Digest, Uint8Array>()
    const suppliesInputs = canServeInputsOnDemand(this.#client)
    const outgoing = { session, user, derivation, resolved, suppliesInputs, ...hooks }
    const outcome = await link.run(outgoing, signal, {
      ...this.#inputs.readerOf(derivation.name),
      async put(bytes, ref) {
        blobs.set(ref.digest, bytes)
        return ref
      },
    })
    if (outcome.kind === 'built') this.#noteOutputs(outcome, worker)
    return { ...outcome, blobs }
  }

  #noteOutputs({ result }: Extract<SlotOutcome, { kind: 'built' }>, worker: string): void {
    for (const output of Object.values(result.outputs ?? {}))
      if (output.kind === 'file')
        this.#downloads.builtBy(output.digest, async () => (await this.#accessTo(worker)).access)
  }

  async release(session: string): Promise<void> {
    const releases = Array.from(this.#used, ([link, user]) => link.release(session, user))
    await Promise.all([
      this.#throughNode.release(session),
      withTimeoutFallback(this.#client.context.clock, Promise.all(releases), {
        limitMs: RELEASE_MS_MAX,
        late: [],
      }),
    ])
  }

  #accessTo(worker: string): Promise<WorkerAccess> {
    const wallMs = this.#client.context.clock.wallMs()
    const known = this.#accesses.get(worker)
    if (known !== undefined && wallMs < known.untilWallMs) return known.answer
    const answer = this.#client
      .call('POST /api/direct-jobs/access', WorkerAccess, { body: { worker } })
      .catch((error: unknown) => {
        this.#note(`the node gives no access to a worker: ${messageOf(error)}`)
        return NO_ACCESS
      })
    this.#accesses.set(worker, { answer, untilWallMs: wallMs + DELEGATION_TTL_MS })
    return answer
  }
}
