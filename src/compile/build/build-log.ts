/**
 * The record of one build on this machine: a file with a line for each compile. Any number of processes may append to it,
 * and the statistics are computed from it alone.
 */
import { appendFileSync, existsSync, mkdirSync, readSync, rmSync, statSync, watch } from 'node:fs'
import { dirname, join } from 'node:path'
import * as z from 'zod'
import { FallbackReason, fallbackTotalOf, type FallbackCounts } from '../../wire/jobs/fallbacks.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { openFile, PIECE_BYTES } from '../../io/fs/file-io.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import { assessBuild, type BuildAssessment } from '../../views/build-assessment.ts'
import {
  REPORT_FILES_MAX,
  REPORT_REASONS_MAX,
  REPORT_SLOWEST_MAX,
  REPORT_TEXT_MAX,
  type BuildReport,
  type ReasonCounts,
} from '../../wire/jobs/build-report.ts'
import { PathMapping } from '../local/path-map.ts'
import type { LocalReason } from '../local/local-reason.ts'
import type { OwnCancels } from './cancellation.ts'
import { BuildCapacity, BuildTimeline, MeshWait } from './timeline.ts'

const OWN_CANCELS_MAX = 100_000
/** Number of build logs to keep; older logs are removed. */
const BUILDS_KEPT = 20
const MAPPINGS_MAX = 16
const OTHER_REASONS = 'other reasons'
const NO_COUNTS = { localHit: 0, remoteHit: 0, remote: 0, local: 0, failed: 0 }
const TIME_KINDS = {
  localHit: 'cached',
  remoteHit: 'cached',
  remote: 'remote',
  local: 'local',
  failed: 'local',
} as const

const CompileLogEntry = z.object({
  file: z.string(),
  outcome: z.enum(['localHit', 'remoteHit', 'remote', 'local', 'failed']),
  kind: z.enum(['check', 'test']).optional(),
  /** Set if the exit code is not 0. A check with errors has a result all the same. */
  hasFailed: z.literal(true).optional(),
  /** How long the compiler ran, and on which node. */
  ms: z.number().optional(),
  node: z.string().optional(),
  cpuMs: z.number().optional(),
  miss: z.string().optional(),
  missId: z.string().optional(),
  /** The sentence and the id of the reason for a local run. */
  local: z.string().optional(),
  localId: z.string().optional(),
  /** Set if the compile ran locally because the mesh could not run it. */
  fallback: FallbackReason.optional(),
  tie: z.string().optional(),
  tieId: z.string().optional(),
  atWallMs: z.number().optional(),
  /** The time from the call of the compiler until `atWallMs`. */
  spanMs: z.number().optional(),
  /** For a cache hit: how long the last compile of the object took. */
  cachedMs: z.number().optional(),
  wait: MeshWait.optional(),
  /** Set if the compile ran on an idle local CPU, although a worker could have run it. */
  isOptional: z.boolean().optional(),
})
export type CompileLogEntry = z.infer<typeof CompileLogEntry>

export const loggedReason = ({
  id,
  text,
}: LocalReason): Pick<CompileLogEntry, 'local' | 'localId'> => ({ local: text, localId: id })

/** Only the harness judges a test, so its failure follows its entry. */
const FailedTest = z.object({
  failedTest: z.string(),
  of: z.enum(['remote', 'local']),
  node: z.string().optional(),
  job: z.string().optional(),
  outputTail: z.string().optional(),
})
const Line = z.union([
  CompileLogEntry,
  z.object({ name: z.string() }),
  FailedTest,
  z.object({ capacity: BuildCapacity }),
  z.object({ mapping: PathMapping }),
  z.object({ commandMs: z.number(), atWallMs: z.number() }),
  z.object({ isCancelled: z.literal(true) }),
  z.object({ ownCancel: z.string() }),
  z.object({ isMeshDown: z.boolean() }),
  z.object({ noResident: z.string() }),
  /** End markers: `mesh with` logs its command's exit, then the resident process logs that it closed the request. */
  z.object({ ended: z.enum(['command', 'request']) }),
  z.object({ request: z.string(), isResident: z.boolean().optional() }),
])

/** The root's copy of a report and the log of a version up to 0.5 have no ids. */
type CountedReason = ReasonCounts[number] & { readonly id?: string }

export interface BuildStats extends BuildReport {
  readonly misses: CountedReason[]
  readonly local: CountedReason[]
  readonly tied?: CountedReason[] | undefined
  readonly name: string
  /** Ids of the build's requests. There are several only if the build was very large or paused for a long time. */
  readonly requests: readonly string[]
  readonly assessment?: BuildAssessment
  /** The directories that mesh made the compilers record under other names. */
  readonly mappings?: readonly PathMapping[]
  /** Why the build, or a part of it, had no resident process. */
  readonly noResident?: string
}

const logsIn = (directory: string): string[] =>
  readdirOrEmptySync(directory)
    .map((name) => ({
      name,
      atMs: ifAccessible(() => statSync(join(directory, name)))?.mtimeMs ?? 0,
    }))
    .toSorted((a, b) => b.atMs - a.atMs)
    .map(({ name }) => name)

/** Returns the log of the build that compiled last. A newer file may only have the end marker of an earlier build. */
export function latestBuild(cacheDirectory: string): BuildLog | undefined {
  return logsIn(join(cacheDirectory, 'builds'))
    .map((id) => new BuildLog(cacheDirectory, id))
    .toSorted((a, b) => b.lastCompileWallMs() - a.lastCompileWallMs())[0]
}

export class BuildLog {
  /** Whether a compile failed because a user cancelled it, as of the last call of `stats`. */
  wasCancelled = false
  /** Whether the build has stopped waiting for the mesh, as of the last call of `stats`. */
  isMeshDown = false
  readonly ownCancels: OwnCancels = {
    add: (id) => {
      this.#ownCancels.setNewest(id, true)
      this.add({ ownCancel: id })
    },
    has: (id) => {
      quietly(() => this.#readNew())
      return this.#ownCancels.has(id)
    },
  }
  readonly #ownCancels = new BoundedMap<string, true>(OWN_CANCELS_MAX)
  readonly #id: string
  readonly #path: string
  readonly #fallbacks: FallbackCounts = {}
  readonly #counts = { ...NO_COUNTS }
  readonly #kinds: Pick<BuildReport, 'checks' | 'tests'> = {}
  readonly #misses = new ReasonTally()
  #local = new ReasonTally()
  readonly #tied = new ReasonTally()
  readonly #mappings = new Map<string, PathMapping>()
  readonly #requests = new Set<string>()
  readonly #failed: string[] = []
  readonly #failedOnWorkers: NonNullable<BuildReport['failedOnWorkers']> = []
  readonly #timeline = new BuildTimeline()
  #capacity: BuildCapacity = {}
  #slowest: BuildReport['slowest'] = []
  #name = ''
  #noResident: string | undefined
  #piece: Buffer | undefined
  #hasCommandEnded = false
  #residentRequest: 'open' | 'closed' | undefined
  #readBytes = 0
  #lastCompileWallMs = 0

  constructor(cacheDirectory: string, id: string) {
    this.#id = id
    this.#path = join(cacheDirectory, 'builds', id)
  }

  begin(name: string): void {
    const directory = dirname(this.#path)
    quietly(() => {
      mkdirSync(directory, { recursive: true, mode: 0o700 })
      for (const old of logsIn(directory).slice(BUILDS_KEPT)) rmSync(join(directory, old))
    })
    this.add({ name })
  }

  /** Whether a compile has reached mesh. */
  get hasBegun(): boolean {
    if (this.#name === '' && this.exists) quietly(() => this.#readNew())
    return this.#name !== ''
  }

  /** Whether any call of a compiler has reached mesh. */
  get exists(): boolean {
    return existsSync(this.#path)
  }

  touch(): void {
    quietly(() => appendFileSync(this.#path, ''))
  }

  remove(): void {
    quietly(() => rmSync(this.#path))
  }

  addMapping(mapping: PathMapping): void {
    if (this.#takeMapping(mapping)) this.add({ mapping })
  }

  #takeMapping(mapping: PathMapping): boolean {
    if (this.#mappings.has(mapping.from) || this.#mappings.size >= MAPPINGS_MAX) return false
    this.#mappings.set(mapping.from, mapping)
    return true
  }

  add(line: z.infer<typeof Line>): void {
    quietly(() => appendFileSync(this.#path, `${JSON.stringify(line)}\n`))
  }

  /** Returns the state of the resident process's request for this build. Only that process knows when all jobs are sent. */
  residentRequest(): 'open' | 'closed' | undefined {
    quietly(() => this.#readNew())
    return this.#residentRequest
  }

  lastCompileWallMs(): number {
    quietly(() => this.#readNew())
    return this.#lastCompileWallMs
  }

  /** Calls back when `mesh with` reports the end of its command. Does nothing where the file cannot be watched. */
  onCommandEnd(listener: () => void, signal: AbortSignal): void {
    const check = (): void => {
      quietly(() => this.#readNew())
      if (this.#hasCommandEnded && !signal.aborted) listener()
    }
    quietly(
      () =>
        void watch(this.#path, { persistent: false, signal }, check).on('error', () => undefined),
    )
  }

  /** Returns the build's statistics, reading only the lines appended since the last call. */
  stats(): BuildStats {
    quietly(() => this.#readNew())
    const timing = this.#timeline.timing(this.#capacity)
    const stats = {
      name: this.#name,
      requests: [...this.#requests],
      counts: { ...this.#counts },
      ...structuredClone(this.#kinds),
      misses: this.#misses.list(),
      local: this.#local.list(),
      ...(fallbackTotalOf(this.#fallbacks) > 0 && {
        fallbacks: { build: this.#id, counts: { ...this.#fallbacks } },
      }),
      tied: this.#tied.list(),
      slowest: this.#slowest,
      failed: [...this.#failed],
      ...(this.#failedOnWorkers.length > 0 && { failedOnWorkers: [...this.#failedOnWorkers] }),
      ...(this.#mappings.size > 0 && { mappings: [...this.#mappings.values()] }),
      ...(this.#noResident !== undefined && { noResident: this.#noResident }),
    }
    return timing ? { ...stats, timing, assessment: assessBuild(timing, stats) } : stats
  }

  #readNew(): void {
    using file = openFile(this.#path, 'r')
    const piece = (this.#piece ??= Buffer.allocUnsafe(PIECE_BYTES))
    for (;;) {
      const size = readSync(file.fd, piece, 0, piece.byteLength, this.#readBytes)
      const end = piece.subarray(0, size).lastIndexOf('\n')
      if (end < 0) return
      this.#readBytes += end + 1
      for (const text of piece.toString('utf8', 0, end).split('\n'))
        quietly(() => this.#count(Line.parse(JSON.parse(text))))
    }
  }

  #takeFailedTest({ failedTest, of, node, job, outputTail }: z.infer<typeof FailedTest>): void {
    const { tests } = this.#kinds
    if (tests === undefined || tests[of] === 0) return
    for (const counts of [tests, this.#counts]) {
      counts[of] -= 1
      counts.failed += 1
    }
    tests.failedOnMesh = (tests.failedOnMesh ?? 0) + Number(of === 'remote')
    if (this.#failed.length >= REPORT_SLOWEST_MAX) return
    const test = bounded(failedTest)
    this.#failed.push(test)
    if (node !== undefined) this.#failedOnWorkers.push({ test, node, job, outputTail })
  }

  #count(line: z.infer<typeof Line>): void {
    if ('name' in line) this.#name = line.name
    else if ('failedTest' in line) this.#takeFailedTest(line)
    else if ('capacity' in line) this.#capacity = { ...this.#capacity, ...line.capacity }
    else if ('mapping' in line) this.#takeMapping(line.mapping)
    else if ('commandMs' in line)
      this.#timeline.cover(line.atWallMs - line.commandMs, line.atWallMs)
    else if ('isCancelled' in line) this.wasCancelled = true
    else if ('ownCancel' in line) this.#ownCancels.setNewest(line.ownCancel, true)
    else if ('isMeshDown' in line) this.isMeshDown = line.isMeshDown
    else if ('noResident' in line) this.#noResident ??= line.noResident
    else if ('request' in line) {
      this.#requests.add(line.request)
      if (line.isResident === true) this.#residentRequest = 'open'
    } else if ('ended' in line) {
      if (line.ended === 'command') this.#hasCommandEnded = true
      else this.#residentRequest = 'closed'
    } else {
      const { outcome, ms, node, miss, local, atWallMs = 0, spanMs, cachedMs, wait } = line
      if (spanMs !== undefined)
        this.#timeline.add({
          startMs: atWallMs - spanMs,
          endMs: atWallMs,
          kind: TIME_KINDS[outcome],
          compileMs: ms ?? cachedMs,
          cpuMs: line.cpuMs,
          wait,
          isOptional: line.isOptional,
        })
      this.#lastCompileWallMs = atWallMs
      const file = bounded(line.file)
      const counted = line.hasFailed ? 'failed' : outcome
      this.#counts[counted] += 1
      if (line.kind !== undefined) (this.#kinds[`${line.kind}s`] ??= { ...NO_COUNTS })[counted] += 1
      if (miss !== undefined) this.#misses.add(bounded(miss), file, line.missId)
      if (local !== undefined) this.#local.add(bounded(local), file, line.localId)
      if (line.fallback !== undefined)
        this.#fallbacks[line.fallback] = (this.#fallbacks[line.fallback] ?? 0) + 1
      if (line.tie !== undefined) this.#tied.add(bounded(line.tie), file, line.tieId)
      if (counted === 'failed' && this.#failed.length < REPORT_SLOWEST_MAX) this.#failed.push(file)
      if (ms !== undefined)
        this.#slowest = [...this.#slowest, { file, ms: Math.round(ms), node: node ?? null }]
          .toSorted((a, b) => b.ms - a.ms)
          .slice(0, REPORT_SLOWEST_MAX)
    }
  }
}

class ReasonTally {
  readonly #reasons = new Map<string, CountedReason>()
  #fileCount = 0

  add(given: string, file: string, id?: string): void {
    const hasRoom = this.#reasons.has(given) || this.#reasons.size < REPORT_REASONS_MAX - 1
    const reason = hasRoom ? given : OTHER_REASONS
    const entry = this.#reasons.get(reason) ?? {
      reason,
      count: 0,
      files: [],
      ...(hasRoom && id !== undefined && { id }),
    }
    this.#reasons.set(reason, entry)
    entry.count += 1
    // Reserve list entries so that each further reason for compiling locally can name at least one file.
    const filesMax = REPORT_FILES_MAX - (entry.count === 1 ? 0 : REPORT_REASONS_MAX)
    if (this.#fileCount >= filesMax) return
    entry.files.push(file)
    this.#fileCount += 1
  }

  list(): CountedReason[] {
    return [...this.#reasons.values()].toSorted((a, b) => b.count - a.count)
  }
}

const bounded = (text: string): string =>
  (text.length > REPORT_TEXT_MAX ? `${text.slice(0, REPORT_TEXT_MAX - 1)}…` : text).toWellFormed()

/** Ignores errors, such as a full disk or a truncated line, so that statistics never fail a compile. */
export function quietly(work: () => void): void {
  try {
    work()
  } catch {
    // The line is omitted from the statistics.
  }
}
