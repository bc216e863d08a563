/**
 * Keeps what an attempt leaves at its node: its log as a blob, closed by a line that says why the attempt ended, and the
 * directory of a failure where the user wants it. `AttemptRecords` remembers both until they may go.
 */
import { existsSync, statSync } from 'node:fs'
import { join } from 'node:path'
import type { Logger } from 'pino'
import type { Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { decodeAction } from '../../wire/jobs/action.ts'
import { EMPTY_DIGEST, type BlobRef } from '../../wire/core/digest.ts'
import { AttemptId } from '../../wire/core/names.ts'
import type { AttemptOutcome } from '../../wire/work/work-messages.ts'
import { closeLog, tailOf } from '../logs/attempt-log.ts'
import type { AttemptRecord, AttemptRecords } from './attempt-records.ts'
import { NotKept, prepareKept, prepareKeptOutputs } from './kept-directory.ts'
import { lastLine } from '../logs/last-line.ts'
import type { Attempt } from './attempt.ts'
import type { Failed } from './ends.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'

/** The end of the log that is sent with a failure. */
const LOG_TAIL_BYTES = 8 * 1024
const LOST = 'lost: its node was killed or restarted while it ran (MESH0505)'

export interface KeptLogsDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly store: BlobStore
  readonly records?: AttemptRecords
}

export class KeptLogs {
  readonly #deps: KeptLogsDeps

  constructor(deps: KeptLogsDeps) {
    this.#deps = deps
  }

  /** Keeps the log of an attempt that was cut short with its node; `directory` has those of attempts. */
  async salvage(directory: string, attempt: string): Promise<void> {
    const { records, store, log, clock } = this.#deps
    const path = join(directory, attempt, 'log')
    if (records === undefined || !AttemptId.safeParse(attempt).success) return
    try {
      // A log is a file from its first record on, and `out` is there from the start of a build.
      const [out, file] = [join(directory, attempt, 'out'), path].map((each) =>
        statSync(each, { throwIfNoEntry: false }),
      )
      const begun = out ?? file
      if (begun === undefined || records.find(attempt) !== undefined) return
      // The log has no other clock than that of these files.
      const atMs = (file?.mtimeMs ?? 0) - begun.birthtimeMs
      await closeLog(path, LOST, { atMs, isWhole: false })
      const ref = await store.putFile(path, { move: true })
      const endedAtWall = clock.wallMs()
      const known = { job: '' as const, name: '', system: '', isolation: '' }
      const what = { end: 'lost', lastLine: LOST, log: ref, kept: null }
      records.add({ v: 1, attempt, ...known, endedAtWall, ...what })
    } catch (error) {
      log.warn({ err: error, attempt }, 'log of a lost attempt was not kept')
    }
  }

  /** The log of an attempt that gave a result. */
  async keepBuilt(attempt: Attempt): Promise<BlobRef> {
    const log = await this.#keepLog(attempt)
    this.#note(attempt, { end: 'built', lastLine: null, log, kept: null })
    return log
  }

  /** The outcome with what is kept of an attempt that gave none. Never throws. */
  async conclude(attempt: Attempt, ended: AttemptOutcome): Promise<AttemptOutcome> {
    try {
      if (ended.kind === 'built') return ended
      const kept =
        ended.kind === 'failed' && attempt.limits.keepFailed === true
          ? await this.#keepDirectory(attempt, ended)
          : null
      const outcome: AttemptOutcome =
        ended.kind === 'failed' && kept !== null
          ? { ...ended, kept: { kind: 'dir', digest: kept.digest, size: kept.size } }
          : ended
      const line = lastLine(outcome, messageOf(attempt.signal.reason)) ?? null
      if (line === null || outcome.kind === 'returned' || outcome.kind === 'refused') return outcome
      const isWhole = outcome.kind === 'failed'
      attempt.logGrew(await closeLog(attempt.logPath, line, { atMs: attempt.builtForMs, isWhole }))
      const logTail = isWhole ? await tailOf(attempt.logPath, LOG_TAIL_BYTES) : ''
      const log = await this.#keepLog(attempt)
      this.#note(attempt, { end: outcome.kind, lastLine: line, log, kept })
      if (outcome.kind === 'failed') return { ...outcome, log, logTail }
      return outcome.kind === 'missing' ? outcome : { ...outcome, log }
    } catch (error) {
      this.#deps.log.warn({ err: error, attempt: attempt.id }, 'log of an attempt was not kept')
      return ended
    }
  }

  /** An empty blob where there is no log. */
  async #keepLog({ logPath }: Attempt): Promise<BlobRef> {
    const { store } = this.#deps
    try {
      if (existsSync(logPath)) return await store.putFile(logPath, { move: true })
    } catch (error) {
      if (!hasCode(error, 'ENOENT', 'MESH0207')) throw error
    }
    return store.put(new Uint8Array(), { digest: EMPTY_DIGEST, size: 0 })
  }

  #note({ lease }: Attempt, what: Pick<AttemptRecord, 'end' | 'lastLine' | 'log' | 'kept'>): void {
    const { attempt, job, name, host: system = '' } = lease
    const isolation = lease.vm === undefined ? lease.isolation : 'vm'
    const endedAtWall = this.#deps.clock.wallMs()
    this.#deps.records?.add({ v: 1, attempt, job, name, system, isolation, endedAtWall, ...what })
  }

  /** Null where it cannot be kept: the build has failed for its own reason, which is told all the same. */
  async #keepDirectory(
    { id, directory, lease, logPath }: Attempt,
    { code }: Failed,
  ): Promise<AttemptRecord['kept']> {
    const { records, store, log } = this.#deps
    if (records === undefined) return null
    const { job, name } = lease
    try {
      if (lease.credentials !== undefined)
        throw new NotKept('its build was given credentials, which may be in it')
      const action = decodeAction(lease.action)
      const sizeBytesMax = records.treeBytesMax
      const { path, sizeBytes } = isRemoteAction(action)
        ? await prepareKeptOutputs(directory, { sizeBytesMax, wasKilled: code !== 'MESH0401' })
        : await prepareKept(directory, { id, job, name }, action, { sizeBytesMax })
      const entry = await store.putTree(path)
      if (entry.kind !== 'dir') return null
      // Large outputs of one action must not push all logs out.
      return {
        digest: entry.digest,
        size: entry.size,
        treeBytes: Math.min(sizeBytes, sizeBytesMax),
      }
    } catch (error) {
      const line = `its directory is not kept: ${messageOf(error)}`
      if (!(error instanceof NotKept))
        log.warn({ err: error, attempt: id }, 'directory of a failed attempt was not kept')
      await closeLog(logPath, line, { atMs: 0, isWhole: true })
      return null
    }
  }
}
