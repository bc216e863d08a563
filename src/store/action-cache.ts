/**
 * Results of actions, by action, by the job that they answer and by their outputs.
 *
 * Only successes that builder and owner signed go in, and both signatures of what is read are checked again
 * unless these very bytes were stored or checked lately: the disk is not trusted more than a peer. The loss of the results
 * costs rebuilding, so they have a Level of their own and no cache of anything else. A result does not outlive its outputs: whoever removes blobs says so.
 */
import type { Logger } from 'pino'
import { MeshError, messageOf } from '../base/errors.ts'
import { nextTurn } from '../io/async/map-limited.ts'
import { encodeBriefly } from '../wire/codec/cbor.ts'
import { digestFromBytes, type Digest } from '../wire/digest.ts'
import type { Doubt } from '../wire/doubt.ts'
import {
  claimOf,
  decodeSignedResult,
  openResult,
  SignedResult,
  type ActionResult,
} from '../wire/result.ts'
import { blobOf } from '../wire/tree.ts'
import { diskError } from './disk.ts'
import { LevelHealer } from './level-healer.ts'
import { condemnCache, isDamage, openCache, type Database } from './open-level.ts'
import { OpenedResults, type CachedResult } from './opened-results.ts'

/** Results kept; beyond it the one that was first stored longest ago goes. About 1 KiB each. */
const CACHED_RESULTS_MAX = 1_000_000
/** Actions remembered per job: one per variant and host fingerprint that built it lately. */
const ACTIONS_PER_JOB_MAX = 8
/** Other work gets its turn after this many results were read: about 2 ms. */
const RESULTS_PER_TURN = 64
/** Results of one write: the next one is put together while a thread of Level writes this one. */
const RESULTS_PER_WRITE = 256

export interface ActionCache extends AsyncDisposable {
  /** Undefined also for an entry that does not verify, which is removed. */
  find(action: Digest): Promise<CachedResult | undefined>
  /** Actions that gave a result for the job, newest first, at most 8. Their results may be gone. */
  actionsOf(jobKey: Digest): Promise<Digest[]>
  /**
   * Stores a countersigned result in place of an earlier one of the same action. Throws MESH0210 for one
   * without both signatures, and for a failure: those are never cached.
   */
  put(signed: SignedResult): Promise<ActionResult>
  /** The same for results of which the caller knows who built them, checked or not; many of them in each write. */
  keep(all: readonly CachedResult[]): Promise<void>
  /** Removes every result that has one of these files or trees as an output; gives how many. */
  forgetOutputs(digests: readonly Digest[]): Promise<number>
  /**
   * Removes every result that the node of this name worked on in that time, and returns how many. Reads all results: a
   * second for some ten thousand, with turns for other work.
   */
  forgetBuilt(builder: string, during: Doubt): Promise<number>
  readonly count: number
}

/** Opens the cache; a damaged cache is made anew. Throws MESH0105 when another process has it open. */
export async function openActionCache(
  deps: { readonly log: Logger },
  options: { readonly directory: string; readonly countMax?: number },
): Promise<ActionCache> {
  return openCache(deps, options, async (db) => {
    const results = new StoredResults(db, deps.log, options.countMax ?? CACHED_RESULTS_MAX)
    await results.open()
    return results
  })
}

type Batch = ReturnType<Database['batch']>

/** A result that is to be stored. */
interface Arrival {
  readonly cached: CachedResult
  readonly keys: { readonly mention: Buffer; readonly job: Buffer }
  /** The list of its job once it is stored. */
  readonly actionsOfJob: readonly Digest[]
  /** The mention of the stored result of the same action, which this result replaces. */
  readonly before: Mention | undefined
}

class StoredResults implements ActionCache {
  readonly #db: Database
  readonly #healer: LevelHealer
  readonly #log: Logger
  readonly #countMax: number
  readonly #opened = new OpenedResults()
  #count = 0
  /** No result has an earlier one; numbers of removed results, and of failed writes, are missing between. */
  #firstSequence = 0
  #nextSequence = 0
  #last: Promise<unknown> = Promise.resolve()
  #isCondemned = false

  constructor(db: Database, log: Logger, countMax: number) {
    this.#db = db
    this.#healer = new LevelHealer(db)
    this.#log = log
    this.#countMax = countMax
  }

  async open(): Promise<void> {
    this.#firstSequence = (await this.#sequenceFrom(0)) ?? 0
    const [last] = await this.#db.keys({ ...ORDER_RANGE, limit: 1, reverse: true }).all()
    this.#nextSequence = last === undefined ? 0 : sequenceOf(last) + 1
    const meta = this.#db.getSync(META_KEY)
    if (meta === undefined) await this.#migrate()
    else this.#count = Number(Buffer.from(meta).readBigUInt64BE())
  }

  get count(): number {
    return this.#count
  }

  async find(action: Digest): Promise<CachedResult | undefined> {
    this.#healer.check()
    const bytes = this.#read(actionKey(action))
    if (bytes === undefined) return undefined
    const opened = this.#opened.find(action, bytes)
    if (opened !== undefined) return opened
    try {
      const cached = open(action, bytes)
      this.#opened.add(cached)
      return cached
    } catch (error) {
      if (!(error instanceof MeshError)) throw error
      this.#log.warn(
        { action, reason: messageOf(error) },
        'action cache entry does not verify and was removed',
      )
      await this.#queue(() => this.#remove([action]))
      return undefined
    }
  }

  async actionsOf(jobKey: Digest): Promise<Digest[]> {
    this.#healer.check()
    return readDigests(this.#read(jobKeyOf(jobKey))).filter(
      (action) => this.#read(actionKey(action)) !== undefined,
    )
  }

  /** A result that cannot be read counts as missing: the job is built again. */
  #read(key: Uint8Array): Uint8Array | undefined {
    try {
      return this.#db.getSync(key)
    } catch (error) {
      this.#condemn(error)
      return undefined
    }
  }

  /**
   * Handles a damaged cache without failing any build: its results count as missing, and the cache is made anew when it
   * is opened next. Throws all other errors.
   */
  #condemn(error: unknown): void {
    if (!isDamage(error)) throw error
    if (this.#isCondemned) return
    this.#isCondemned = true
    this.#log.error({ err: error, directory: this.#db.location }, 'the action cache is damaged')
    condemnCache(this.#db)
  }

  async put(signed: SignedResult): Promise<ActionResult> {
    const result = openResult(signed, { countersigned: true })
    await this.keep([{ signed, result }])
    return result
  }

  keep(all: readonly CachedResult[]): Promise<void> {
    return this.#queue(() => this.#write(all)).catch((error: unknown) => this.#condemn(error))
  }

  forgetOutputs(digests: readonly Digest[]): Promise<number> {
    return this.#queue(async () => {
      let forgottenCount = 0
      for (const digest of digests) {
        const prefix = outputKey(digest)
        const range = { gte: prefix, lte: Buffer.concat([prefix, LAST_DIGEST]) }
        const keys = await this.#db.keys(range).all()
        const actions = keys.map((key) => digestFromBytes(key.subarray(33)))
        await this.#remove(actions)
        forgottenCount += actions.length
      }
      return forgottenCount
    })
  }

  forgetBuilt(builder: string, { sinceWallMs, untilWallMs }: Doubt): Promise<number> {
    return this.#queue(async () => {
      const actions: Digest[] = []
      let seen = 0
      for await (const [key, bytes] of this.#db.iterator(ACTION_RANGE)) {
        if (++seen % RESULTS_PER_TURN === 0) await nextTurn()
        const result = claimIn(bytes)
        if (result?.builder.name !== builder || result.endedAtWallMs < sinceWallMs) continue
        if (result.endedAtWallMs - result.usage.wallMs <= untilWallMs)
          actions.push(digestFromBytes(key.subarray(1)))
      }
      await this.#remove(actions)
      return actions.length
    })
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#last
    await this.#db.close()
  }

  /** One after the other, since each reads what the one before wrote. */
  #queue<T>(change: () => Promise<T>): Promise<T> {
    const done = this.#last.then(change)
    this.#last = done.catch(() => undefined) // told to whoever asked for it
    return done.catch((error: unknown) => {
      throw diskError(error, this.#db.location)
    })
  }

  async #write(all: readonly CachedResult[]): Promise<void> {
    const failure = all.find(({ result }) => result.exitCode !== 0)
    if (failure !== undefined)
      throw new MeshError(
        'MESH0210',
        `a result with exit code ${failure.result.exitCode} is not cached`,
      )
    // A later result replaces an earlier one of the same action.
    const byAction = new Map<Digest, CachedResult>()
    for (const cached of all) byAction.set(cached.result.action, cached)
    // All is read first: a read that meets a write has to wait for it.
    const actionsByJob = new Map<Digest, readonly Digest[]>()
    const arrivals = [...byAction.values()].map((cached): Arrival => {
      const { action, jobKey } = cached.result
      const keys = { mention: mentionKey(action), job: jobKeyOf(jobKey) }
      const known = actionsByJob.get(jobKey) ?? readDigests(this.#db.getSync(keys.job))
      const others = known.filter((one) => one !== action)
      const actionsOfJob = [action, ...others].slice(0, ACTIONS_PER_JOB_MAX)
      actionsByJob.set(jobKey, actionsOfJob)
      return { cached, keys, actionsOfJob, before: readMention(this.#db.getSync(keys.mention)) }
    })
    await this.#healer.write(() => this.#writeInParts(arrivals))
    while (this.#count > this.#countMax) if (!(await this.#removeOldest())) return
  }

  async #writeInParts(arrivals: readonly Arrival[]): Promise<void> {
    let written: Promise<void> | undefined
    try {
      for (let from = 0; from < arrivals.length; from += RESULTS_PER_WRITE) {
        const part = arrivals.slice(from, from + RESULTS_PER_WRITE)
        const batch = this.#db.batch()
        for (const arrival of part) this.#put(batch, arrival)
        await written
        written = this.#end(batch, part.filter(({ before }) => before === undefined).length)
      }
    } finally {
      await written
    }
  }

  #put(batch: Batch, { cached, keys, actionsOfJob, before }: Arrival): void {
    const { action, jobKey } = cached.result
    const sequence = before?.sequence ?? this.#nextSequence++
    for (const digest of before?.outputs ?? []) batch.del(outputKey(digest, action))
    batch.put(actionKey(action), encodeBriefly(SignedResult, cached.signed))
    this.#opened.add(cached)
    batch.put(orderKey(sequence), fromHex(action))
    const outputs = outputsOf(cached.result)
    putMention(batch, action, { sequence, jobKey, outputs }, keys.mention)
    batch.put(keys.job, fromHex(actionsOfJob.join('')))
  }

  /** False when there is none. */
  async #removeOldest(): Promise<boolean> {
    const sequence = await this.#sequenceFrom(this.#firstSequence)
    const bytes = sequence === undefined ? undefined : this.#db.getSync(orderKey(sequence))
    if (sequence === undefined || bytes === undefined) return false
    await this.#remove([digestFromBytes(bytes)])
    this.#firstSequence = sequence + 1
    return true
  }

  /** With every mention of them. */
  async #remove(actions: readonly Digest[]): Promise<void> {
    // A batch for each: two may be in the list of one job.
    for (const action of actions) {
      const mention = readMention(this.#db.getSync(mentionKey(action)))
      await this.#commit(mention === undefined ? 0 : -1, (batch) => {
        batch.del(actionKey(action))
        if (mention === undefined) return
        const { sequence, jobKey, outputs } = mention
        batch.del(mentionKey(action)).del(orderKey(sequence))
        for (const digest of outputs) batch.del(outputKey(digest, action))
        const rest = readDigests(this.#db.getSync(jobKeyOf(jobKey))).filter((one) => one !== action)
        if (rest.length === 0) batch.del(jobKeyOf(jobKey))
        else batch.put(jobKeyOf(jobKey), fromHex(rest.join('')))
      })
    }
  }

  /** Writes changes that make so many results more. */
  #commit(more: number, change: (batch: Batch) => void): Promise<void> {
    return this.#healer.write(async () => {
      const batch = this.#db.batch()
      change(batch)
      await this.#end(batch, more)
    })
  }

  /** Writes the batch together with the number of results after it. */
  async #end(batch: Batch, more: number): Promise<void> {
    await batch.put(META_KEY, fromHex(u64(this.#count + more))).write()
    this.#count += more
  }

  /** The first number in use that is not less. */
  async #sequenceFrom(sequence: number): Promise<number | undefined> {
    const [key] = await this.#db.keys({ ...ORDER_RANGE, gte: orderKey(sequence), limit: 1 }).all()
    return key === undefined ? undefined : sequenceOf(key)
  }

  /** Mentions what a version wrote that knew no mentions. Begins anew when it is cut off. */
  async #migrate(): Promise<void> {
    let count = 0
    for await (const [key, value] of this.#db.iterator(ORDER_RANGE)) {
      const action = digestFromBytes(value)
      const batch = this.#db.batch()
      try {
        const bytes = this.#db.getSync(actionKey(action))
        if (bytes === undefined) throw new MeshError('MESH0210', 'the result is not there')
        const { result } = open(action, bytes)
        putMention(batch, action, {
          sequence: sequenceOf(key),
          jobKey: result.jobKey,
          outputs: outputsOf(result),
        })
        count++
      } catch (error) {
        if (!(error instanceof MeshError)) throw error
        batch.del(key).del(actionKey(action))
      }
      await batch.write()
    }
    await this.#commit(count, () => undefined)
    if (count > 0) this.#log.info({ count }, 'stored results are found by their outputs')
  }
}

/** The content of a stored result; undefined for a damaged one, which is removed when it is looked up. */
function claimIn(bytes: Uint8Array): ActionResult | undefined {
  try {
    return claimOf(decodeSignedResult(bytes))
  } catch (error) {
    if (error instanceof MeshError) return undefined
    throw error
  }
}

/** Throws MESH0210 for one that does not verify. */
function open(action: Digest, bytes: Uint8Array): CachedResult {
  const signed = decodeSignedResult(bytes)
  const result = openResult(signed, { countersigned: true })
  if (result.action === action) return { signed, result }
  throw new MeshError('MESH0210', `the result is of action ${result.action}`)
}

function outputsOf(result: ActionResult): Digest[] {
  const digests = new Set<Digest>()
  for (const entry of Object.values(result.outputs)) {
    const blob = blobOf(entry)
    if (blob !== undefined) digests.add(blob.digest)
  }
  return [...digests]
}

/** Where a result is mentioned, so that all of it can go without the result being read. */
interface Mention {
  readonly sequence: number
  readonly jobKey: Digest
  readonly outputs: readonly Digest[]
}

/**
 * `a` + action → signed result; `j` + job key → actions; `o` + sequence → action, in order of arrival;
 * `d` + output + action → nothing; `s` + action → sequence, job key, outputs; `m` → number of results.
 */
const actionKey = (action: Digest): Buffer => keyOf('a', action)
const jobKeyOf = (jobKey: Digest): Buffer => keyOf('j', jobKey)
const mentionKey = (action: Digest): Buffer => keyOf('s', action)
const orderKey = (sequence: number): Buffer => keyOf('o', u64(sequence))
const outputKey = (output: Digest, action?: Digest): Buffer => keyOf('d', output + (action ?? ''))
const ACTION_RANGE = { gte: Buffer.from('a'), lt: Buffer.from('b') }
const ORDER_RANGE = { gte: Buffer.from('o'), lt: Buffer.from('p') }
const META_KEY = Buffer.from('m')
const LAST_DIGEST = Buffer.alloc(32, 0xff)
const NOTHING = Buffer.alloc(0)

/** Keys and values are put together as hex digits, which digests are: one conversion makes their bytes. */
const fromHex = (digits: string): Buffer => Buffer.from(digits, 'hex')
const keyOf = (kind: string, digits: string): Buffer =>
  fromHex(kind.charCodeAt(0).toString(16) + digits)
const u64 = (value: number): string => value.toString(16).padStart(16, '0')

const sequenceOf = (key: Uint8Array): number => Number(Buffer.from(key).readBigUInt64BE(1))

function putMention(
  batch: Batch,
  action: Digest,
  { sequence, jobKey, outputs }: Mention,
  key = mentionKey(action),
): void {
  batch.put(key, fromHex(u64(sequence) + jobKey + outputs.join('')))
  for (const digest of outputs) batch.put(outputKey(digest, action), NOTHING)
}

function readMention(bytes: Uint8Array | undefined): Mention | undefined {
  if (bytes === undefined) return undefined
  const [jobKey, ...outputs] = readDigests(bytes.subarray(8))
  if (jobKey === undefined) return undefined
  return { sequence: Number(Buffer.from(bytes).readBigUInt64BE()), jobKey, outputs }
}

function readDigests(bytes: Uint8Array | undefined): Digest[] {
  if (bytes === undefined) return []
  return Array.from({ length: bytes.byteLength / 32 }, (_, at) =>
    digestFromBytes(bytes.subarray(at * 32, at * 32 + 32)),
  )
}
