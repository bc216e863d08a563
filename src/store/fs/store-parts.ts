/**
 * Opens and closes the blob store's components in order. Crash recovery runs in the background, so startup time does
 * not depend on the number of blobs.
 */
import { mkdirSync, readdirSync } from 'node:fs'
import { join } from 'node:path'
import type { Logger } from 'pino'
import { BackgroundTasks } from '../../base/background-tasks.ts'
import { systemRandom } from '../../base/random.ts'
import type { Clock } from '../../base/clock.ts'
import { inlineFileWorkers, type FileWorkers } from '../../files/threads/file-workers.ts'
import { openBlobIndex, type BlobIndex } from '../blob-index.ts'
import { diskSpace, type DiskSpace } from '../../io/fs/disk-space.ts'
import { BlobGarbageCollector } from '../retention/collector.ts'
import { RECENTLY_USED_MS } from '../retention/gc-plan.ts'
import { SpaceManager } from '../retention/space-manager.ts'
import { BlobLeases } from '../retention/leases.ts'
import { PartialDownloadUsage } from '../retention/partial-files.ts'
import { Pins } from '../retention/pins.ts'
import { Scrubber } from '../retention/scrubber.ts'
import { SpaceMeter, type SpaceLimits } from '../retention/space.ts'
import { BlobFiles } from './blob-files.ts'
import { BlobSyncScheduler } from './checkpoints.ts'
import { BlobVerifier } from './checks.ts'
import { ExecutableCopies } from './executables.ts'
import {
  checkFormat,
  FsLayout,
  readCheckpoint,
  writeCheckpoint,
  writeFormat,
  type Checkpoint,
} from './layout.ts'
import { rebuildIndex, reconcileIndexWithFiles, UnverifiedBlobs } from './recovery.ts'
import { Trash } from './trash.ts'

export interface StoreDeps {
  readonly clock: Clock
  readonly log: Logger
  /** If absent, the failures of the store's background tasks are only logged. */
  readonly tasks?: BackgroundTasks
  /** File worker threads; if absent, all work runs on the main thread. */
  readonly workers?: FileWorkers
  /** Measures disk space. Called every 30 s, and before a write is refused. */
  readonly measureDisk?: () => Promise<DiskSpace>
}

type PartDeps = StoreDeps & { readonly tasks: BackgroundTasks }

export interface StoreOptions extends SpaceLimits {
  readonly directory: string
  /** Blobs used within this time are evicted only when the disk is low on space. Default: one hour. */
  readonly recentMs?: number | undefined
  readonly scrub?: { readonly roundMs?: number; readonly bytesPerSecondMin?: number } | undefined
}

export interface BlobStoreComponents extends AsyncDisposable {
  readonly clock: Clock
  readonly workers: FileWorkers
  readonly layout: FsLayout
  readonly index: BlobIndex
  readonly files: BlobFiles
  readonly syncScheduler: BlobSyncScheduler
  readonly executables: ExecutableCopies
  readonly partials: PartialDownloadUsage
  readonly trash: Trash
  readonly verifier: BlobVerifier
  readonly unverified: UnverifiedBlobs
  readonly pins: Pins
  readonly leases: BlobLeases
  readonly meter: SpaceMeter
  readonly spaceManager: SpaceManager
  readonly scrubber: Scrubber
  readonly recovered: Promise<void>
}

export async function openBlobStoreComponents(
  deps: StoreDeps,
  options: StoreOptions,
): Promise<BlobStoreComponents> {
  const layout = new FsLayout(options.directory)
  checkFormat(layout.directory)
  mkdirSync(layout.blobs, { recursive: true })
  // Opening the index locks the store.
  const { index, isNew } = await openBlobIndex({ log: deps.log }, { directory: layout.index })
  try {
    writeFormat(layout.directory)
    const checkpoint = readCheckpoint(layout.directory)
    await writeCheckpoint(layout.directory, { atWallMs: checkpoint.atWallMs, clean: false })
    const useTimeMs = timeOfUse(deps.clock, index.lastUseMs)
    if (isNew) await rebuildIndex({ layout, index, log: deps.log }, { checkpoint, useTimeMs })
    const { tasks = new BackgroundTasks({ ...deps, random: systemRandom() }) } = deps
    return await assemble({ ...deps, tasks }, options, {
      layout,
      index,
      checkpoint,
      isNew,
      useTimeMs,
    })
  } catch (error) {
    await index.close()
    throw error
  }
}

/**
 * Returns the clock for last-use times. It resumes from the previous process and is monotonic, so wall clock jumps
 * cannot make blobs look old or permanently recent.
 */
function timeOfUse(clock: Clock, lastUseMs: number): () => number {
  const beganAtMs = clock.nowMs()
  const baseMs = Math.max(clock.wallMs(), lastUseMs + 1)
  return () => baseMs + clock.nowMs() - beganAtMs
}

interface Opened {
  readonly layout: FsLayout
  readonly index: BlobIndex
  readonly checkpoint: Checkpoint
  readonly isNew: boolean
  readonly useTimeMs: () => number
}

async function assemble(
  deps: PartDeps,
  options: StoreOptions,
  opened: Opened,
): Promise<BlobStoreComponents> {
  const { clock, log, tasks } = deps
  const { layout, index, checkpoint, isNew, useTimeMs } = opened
  const trash = new Trash({ tasks }, { directory: layout.trash })
  mkdirSync(layout.temporary, { recursive: true })
  for (const name of readdirSync(layout.temporary)) trash.take(join(layout.temporary, name))
  // After a crash, executable copies may be corrupt. Discard them; they are recreated on demand.
  const made = checkpoint.clean ? checkpoint.executables : undefined
  if (made === undefined) trash.take(layout.executables)
  const executables = new ExecutableCopies(
    { layout, trash },
    { stats: made ?? { count: 0, bytes: 0 } },
  )
  const syncScheduler = new BlobSyncScheduler({ clock, layout, index }, checkpoint)
  const files = new BlobFiles({ log, layout, index, syncScheduler, executables, trash, useTimeMs })
  const workers = deps.workers ?? inlineFileWorkers()
  const verifier = new BlobVerifier({ layout, index, files, executables, workers, useTimeMs })
  const unverified = new UnverifiedBlobs({ index, verifier, syncScheduler }, await index.unsynced())
  const core = {
    layout,
    index,
    files,
    syncScheduler,
    executables,
    trash,
    verifier,
    unverified,
    useTimeMs,
  }
  const retention = await openRetention(deps, options, core)
  const scrubber = openScrubber(deps, options, core)

  const lifetime = new AbortController()
  let isRecovered = checkpoint.clean || isNew
  const recover = async (): Promise<void> => {
    await unverified.checkAll(lifetime.signal)
    if (!isRecovered)
      await reconcileIndexWithFiles({ layout, index, files, trash, log }, lifetime.signal)
    isRecovered = true
  }
  const recovered = recover().catch((error: unknown) => {
    // Recovery is retried at the next start.
    isRecovered = false
    if (!lifetime.signal.aborted) log.error({ err: error }, 'recovery failed')
  })
  syncScheduler.start(tasks)
  retention.spaceManager.start()

  return {
    clock,
    ...core,
    ...retention,
    scrubber,
    recovered,
    workers,
    async [Symbol.asyncDispose]() {
      lifetime.abort(new Error('the store is closing'))
      await recovered
      await Promise.all(
        [scrubber, retention.spaceManager, trash].map((part) => part[Symbol.asyncDispose]()),
      )
      let atWallMs: number
      try {
        atWallMs = await syncScheduler.close()
      } finally {
        await index.close()
      }
      await writeCheckpoint(layout.directory, {
        atWallMs,
        clean: isRecovered && unverified.count === 0,
        executables: executables.stats(),
      })
    },
  }
}

type Core = Pick<
  BlobStoreComponents,
  'layout' | 'index' | 'files' | 'executables' | 'trash' | 'verifier' | 'unverified'
> & { readonly useTimeMs: () => number }

async function openRetention(
  { clock, log, measureDisk }: PartDeps,
  { quotaBytes, floorBytes, floorShare, recentMs = RECENTLY_USED_MS }: StoreOptions,
  { layout, index, files, executables, trash, useTimeMs }: Core,
): Promise<Pick<BlobStoreComponents, 'pins' | 'leases' | 'partials' | 'meter' | 'spaceManager'>> {
  const pins = new Pins(
    { log, onAdded: (entry) => collector.added('pinned', entry) },
    { directory: layout.pins },
  )
  const leases = new BlobLeases({ clock, onAdded: (entry) => collector.added('leased', entry) })
  const collector = new BlobGarbageCollector(
    {
      log,
      index,
      pins,
      leases,
      useTimeMs,
      read: (digest, bytesMax) => files.readQuietly(digest, bytesMax),
      remove: (digests, reason) => files.remove(digests, reason),
    },
    { recentMs },
  )
  const partials = new PartialDownloadUsage({ directory: layout.partials })
  const measure = measureDisk ?? (() => diskSpace(layout.directory))
  const stored = (): number =>
    index.stats().bytes + executables.stats().bytes + partials.unreservedBytes
  const meter = new SpaceMeter(
    { measure, stored, blobCount: () => index.stats().count },
    { quotaBytes, floorBytes, floorShare, disk: await measure() },
  )
  const spaceManager = new SpaceManager(
    {
      clock,
      log,
      meter,
      collect: (request, signal) => collector.collect(request, signal),
      drop: (entries, reason, signal) => collector.drop(entries, reason, signal),
      emptyTrash: () => trash.empty(),
      measure: async () => void (await partials.measure()),
    },
    { where: layout.directory },
  )
  return { pins, leases, partials, meter, spaceManager }
}

function openScrubber(
  { clock, log, tasks }: PartDeps,
  options: StoreOptions,
  { layout, index, verifier }: Core,
): Scrubber {
  return new Scrubber(
    {
      clock,
      log,
      tasks,
      index,
      check: (digest, pace) => verifier.scrub(digest, pace),
      checkNow: (digest) => verifier.check(digest),
    },
    { ...options.scrub, file: join(layout.directory, 'scrub.json') },
  )
}
