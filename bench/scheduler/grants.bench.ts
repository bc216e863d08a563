/**
 * Measures durable grants per second with a real coordinator and disk, and fake nodes that finish grants immediately.
 * The nodes' own time is subtracted.
 *
 * Each grant is synced, with group commit, before it is sent. The baseline for journal records is synced batches of 100
 * equally sized puts on the same disk.
 */
import { mkdtemp, rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { pino } from 'pino'
import { systemClock } from '../../src/base/clock.ts'
import { openJournal } from '../../src/node/coordinator/journal/journal.ts'
import type { Journal } from '../../src/node/state/durable-state.ts'
import { openCacheIndex } from '../../src/node/caches/cache-index.ts'
import { CACHE_DB_OPTIONS, openLevel } from '../../src/store/open-level.ts'
import { encodeObject } from '../../src/wire/codec/cbor.ts'
import { JournalRecord } from '../../src/wire/work/journal-records.ts'
import { derivation, requestWire } from '../../test/scheduler/samples.ts'
import { newSigner, PullingNode, type Pulling } from './farm/pulling-nodes.ts'
import {
  compared,
  figure,
  median,
  mediansOf,
  sized,
  timed,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { loneDriver } from './lone-driver.ts'

/** CPUs per node, which is also the number of grants per message. */
const CPUS = 32
const JOBS = { quick: 6_000, long: 60_000 }
/** A quick measurement takes a second, and the speed of shared cores changes within seconds. */
const ROUNDS = { quick: 3, long: 1 }
/** Number of derivations per request. */
const BATCH = sized(2_000, 50)
const NODE_COUNTS = { quick: [1, 16, 256], long: [1, 4, 16, 64, 256, 1_024] }
const RAW_MS = sized(1_500, 50)
const RAW_BATCH = 100

/** Breakdown of the elapsed time. */
interface Outcome {
  readonly grants: number
  readonly wallMs: number
  /** Time spent in the fake nodes, which in production run on other machines. */
  readonly nodesMs: number
  readonly schedulerMs: number
  readonly framesMs: number
  /** Checking the builder's signature. */
  readonly verifyMs: number
  /** Total time spent waiting for results to be stored, which precedes their journal records. */
  readonly commitMs: number
  readonly encodeMs: number
  /** Writes overlap with everything else. */
  readonly writeMs: number
  readonly facts: number
  readonly writes: number
  readonly factBytes: number
}

/** A journal wrapper that counts and times writes. */
class MeteredJournal implements Journal {
  readonly #inner: Journal
  encodeMs = 0
  writeMs = 0
  facts = 0
  writes = 0
  sample: readonly JournalRecord[] = []

  constructor(inner: Journal) {
    this.#inner = inner
  }
  get length(): number {
    return this.#inner.length
  }
  replay(): AsyncIterable<JournalRecord> {
    return this.#inner.replay()
  }
  problems(): string[] {
    return this.#inner.problems()
  }
  async append(facts: readonly JournalRecord[]): Promise<void> {
    const startedAt = performance.now()
    // `append` does all its encoding synchronously.
    const written = this.#inner.append(facts)
    const encodedAt = performance.now()
    await written
    this.encodeMs += encodedAt - startedAt
    this.writeMs += performance.now() - encodedAt
    this.facts += facts.length
    this.writes += Number(facts.length > 0)
    if (facts.length > this.sample.length) this.sample = facts
  }
  compact(
    isNeeded: (fact: JournalRecord) => boolean,
    more?: Iterable<JournalRecord>,
  ): Promise<void> {
    return this.#inner.compact(isNeeded, more)
  }
  reset(): void {
    this.encodeMs = this.writeMs = this.facts = this.writes = 0
    this.sample = []
  }
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#inner[Symbol.asyncDispose]()
  }
}

async function measure(
  directory: string,
  inner: Journal,
  jobs: number,
  nodeCount: number,
  mode: Pick<Pulling, 'outcome' | 'messages'>,
): Promise<Outcome> {
  const log = pino({ level: 'silent' })
  await using journal = new MeteredJournal(inner)
  const signer = newSigner()
  await using index = await openCacheIndex(
    { clock: systemClock(), log, signer },
    { data: directory },
  )
  const { actions } = index
  let commitMs = 0
  const keep = actions.keep.bind(actions)
  actions.keep = async (cached) => {
    const startedAt = performance.now()
    await keep(cached)
    commitMs += performance.now() - startedAt
  }
  const owner = loneDriver({
    clock: systemClock(),
    log,
    journal,
    actions,
    signer,
  })
  await owner.start()
  for (let from = 0; from < jobs; from += BATCH) {
    const derivations = Array.from({ length: Math.min(BATCH, jobs - from) }, (_, at) =>
      derivation(`d${at}`, { args: [`${from + at}`] }),
    )
    const wanted = [derivations[0]?.name ?? '']
    const request = requestWire(`request ${from}`, derivations, { wanted, keepGoing: true })
    await owner.submit(request)
  }
  // Wait until all cache lookups have finished.
  while (owner.scheduler.state.jobs.values().some(({ phase }) => phase === 'lookup'))
    await new Promise((resolve) => void setImmediate(resolve))
  await owner.synced()
  journal.reset()

  let schedulerMs = 0
  const { scheduler } = owner
  const applyAll = scheduler.applyAll.bind(scheduler)
  scheduler.applyAll = (events, eventTime) => {
    const startedAt = performance.now()
    const effects = applyAll(events, eventTime)
    schedulerMs += performance.now() - startedAt
    return effects
  }
  let syncMs = 0
  const sync = owner.sync.bind(owner)
  owner.sync = (peerId, message) => {
    const before = performance.now() - schedulerMs
    sync(peerId, message)
    syncMs += performance.now() - schedulerMs - before
  }
  const self = { peerId: signer.peerId, name: 'root' }
  const nodes = Array.from(
    { length: nodeCount },
    (_, at) => new PullingNode({ owner, cpus: CPUS, self, ...mode }, `n${at}`),
  )
  const grantsOf = (): number => nodes.reduce((sum, node) => sum + node.grantCount, 0)
  const wallMs = await timed(async () => {
    for (const node of nodes) node.start()
    while (grantsOf() < jobs) await new Promise((resolve) => void setImmediate(resolve))
    await owner.synced()
  })
  for (const node of nodes) node.stop()
  await owner.stop()
  const sample = journal.sample.map((fact) => encodeObject(JournalRecord, fact).byteLength)
  return {
    grants: grantsOf(),
    wallMs,
    nodesMs: nodes.reduce((sum, node) => sum + node.ownMs, 0),
    schedulerMs,
    framesMs: nodes.reduce((sum, node) => sum + node.framesMs, 0),
    verifyMs: syncMs,
    commitMs,
    encodeMs: journal.encodeMs,
    writeMs: journal.writeMs,
    facts: journal.facts,
    writes: journal.writes,
    factBytes: median(sample),
  }
}

/** Measures grants per second on any journal, with 256 nodes and encoded messages. Closes the journal. */
export async function grantsPerSecond(directory: string, journal: Journal): Promise<number> {
  const { grants, wallMs, nodesMs } = await measure(directory, journal, 20_000, 256, MODES[1])
  return (grants / (wallMs - nodesMs)) * 1_000
}

/** Synced puts per second of Level alone. */
async function rawPuts(directory: string, bytes: number): Promise<number> {
  const db = await openLevel({ directory: join(directory, 'raw'), ...CACHE_DB_OPTIONS })
  try {
    const value = Buffer.alloc(bytes, 1)
    let count = 0
    const untilMs = performance.now() + RAW_MS
    const wallMs = await timed(async () => {
      while (performance.now() < untilMs) {
        const batch = Array.from({ length: RAW_BATCH }, () => {
          const key = Buffer.alloc(13)
          key.writeUInt32BE((count += 1), 9)
          return { type: 'put' as const, key, value }
        })
        await db.batch(batch, { sync: true })
      }
    })
    return (count / wallMs) * 1_000
  } finally {
    await db.close()
  }
}

const MODES = [
  { name: 'owner and journal', outcome: 'failed', messages: 'objects' },
  { name: 'with messages as frames', outcome: 'failed', messages: 'frames' },
  { name: 'with signed results', outcome: 'built', messages: 'frames' },
] as const

async function round({ log, scale, signal }: Context): Promise<Figures> {
  const root = await mkdtemp(join(tmpdir(), 'mesh-bench-'))
  const figures: Record<string, Figure> = {}
  try {
    for (const mode of MODES) {
      for (const nodeCount of sized(NODE_COUNTS[scale], NODE_COUNTS[scale].slice(-1))) {
        signal.throwIfAborted()
        const directory = await mkdtemp(join(root, 'owner-'))
        const journal = await openJournal({ directory: join(directory, 'journal') })
        const outcome = await measure(
          directory,
          journal,
          sized(JOBS[scale], BATCH),
          nodeCount,
          mode,
        )
        const ownMs = outcome.wallMs - outcome.nodesMs
        const perSecond = (outcome.grants / ownMs) * 1_000
        const name = `${mode.name}, ${nodeCount} nodes`
        const perGrant = (ms: number): string =>
          ((ms * 1_000) / outcome.grants).toFixed(1).padStart(6)
        log(
          `${name}: ${perSecond.toFixed()} grants/s; us per grant: scheduler${perGrant(outcome.schedulerMs)}, facts encoded${perGrant(outcome.encodeMs)}, frames${perGrant(outcome.framesMs)}, verifying${perGrant(outcome.verifyMs)}, storing results${perGrant(outcome.commitMs)}, writes (beside the rest)${perGrant(outcome.writeMs)}; ${(outcome.facts / outcome.writes).toFixed()} facts a write`,
        )
        figures[`${name}, durable grants`] = figure(perSecond, '/s')
        figures[`${name}, scheduler`] = figure((100 * outcome.schedulerMs) / ownMs, '% of the time')
        figures[`${name}, encoding facts`] = figure(
          (100 * outcome.encodeMs) / ownMs,
          '% of the time',
        )
        if (mode.messages === 'frames')
          figures[`${name}, messages`] = figure((100 * outcome.framesMs) / ownMs, '% of the time')
        if (mode.outcome === 'built') {
          figures[`${name}, verifying`] = figure((100 * outcome.verifyMs) / ownMs, '% of the time')
          // These waits overlap, so report a time per result instead of a percentage.
          figures[`${name}, storing a result`] = figure(
            (outcome.commitMs * 1_000) / outcome.grants,
            'us',
          )
        }
        figures[`${name}, a write under way`] = figure(
          (100 * outcome.writeMs) / ownMs,
          '% of the time',
        )
        if (nodeCount === NODE_COUNTS[scale].at(-1))
          figures[`${name}, facts`] = compared(
            (outcome.facts / ownMs) * 1_000,
            '/s',
            await rawPuts(directory, outcome.factBytes),
          )
        await rm(directory, { recursive: true })
      }
    }
  } finally {
    await rm(root, { recursive: true, force: true })
  }
  return figures
}

export const subject: Subject = {
  name: 'grants',
  async run(context) {
    const rounds: Figures[] = []
    while (rounds.length < sized(ROUNDS[context.scale], 1)) rounds.push(await round(context))
    return mediansOf(rounds)
  },
}
