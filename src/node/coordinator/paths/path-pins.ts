/**
 * The root's pins of store paths (ADR 20). A pin is a name for a whole closure in the table of images, so the journal has
 * it, two store nodes keep it, and buckets and hand-overs include it.
 */
import type { BackgroundTask, BackgroundTasks } from '../../../base/background-tasks.ts'
import { BoundedMap } from '../../../base/bounded-map.ts'
import { sleep, type Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { withTimeoutFallback } from '../../../base/timeout-fallback.ts'
import { encodeClosure, type Closure } from '../../../nix/archives/closure.ts'
import { filesIdOf, contentIdOf } from '../../../nix/paths/content-id.ts'
import { rootsOf } from '../../../nix/paths/path-dependents.ts'
import {
  isDerivation,
  nameOf,
  nixBaseNameOf,
  parseNixPath,
} from '../../../nix/encoding/store-path.ts'
import type { ImageJournalRecord, ImageNameTable } from '../../../scheduler/state/images.ts'
import { cidOf, sha256, type BlobRef } from '../../../wire/core/digest.ts'
import {
  IMAGES_MAX,
  PATHS_PER_PIN_MAX,
  type NamedImage,
  type PinnedPaths,
} from '../../../wire/images/images.ts'
import {
  type PathPin,
  type PinPathsRequest,
  type PinPathsState,
  type PinProgress,
  type UnpinPathsRequest,
} from '../../../wire/jobs/path-pins.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { ImageReplicationGoal } from '../blobs/image-goal.ts'
import { locateClosure, placeClosure, type PinClosureDeps } from './pin-closures.ts'
import { PinnedDecisions } from './pinned-decisions.ts'

/** How long a call waits before it answers with the progress. */
const POLL_MS = 500
const LOOK_MS = 50
const RUNNING_MAX = 16
const OUTCOMES_MAX = 256

interface Deps extends Omit<PinClosureDeps, 'candidatesFor'> {
  readonly clock: Clock
  readonly tasks: BackgroundTasks
  readonly audit: Pick<AuditLog, 'add'>
  readonly images: ImageNameTable
  /** Journals the change, and resolves once it is on disk. */
  readonly record: (fact: ImageJournalRecord) => Promise<void>
  readonly replicationGoal: Pick<ImageReplicationGoal, 'of' | 'progressOf' | 'candidatesFor'>
  readonly onChange: () => void
}

type PinnedClosure = NamedImage & { readonly pin: PinnedPaths }
const isPin = (named: NamedImage | undefined): named is PinnedClosure => named?.pin !== undefined

interface Run {
  readonly progress: PinProgress
  readonly outcome: Promise<PinPathsState>
}

/** A pin that is being made. */
interface Making {
  readonly label: string
  /** Whether a command that started later has moved or removed the label. */
  isOvertaken: boolean
}

export class PathPins {
  readonly #deps: Deps & PinClosureDeps
  readonly #decisions: PinnedDecisions
  readonly #runs = new BoundedMap<string, Run>(OUTCOMES_MAX)
  /** Oldest first. */
  readonly #making = new Set<Making>()
  #task: BackgroundTask | undefined

  constructor(deps: Deps) {
    this.#deps = { ...deps, candidatesFor: (digest) => deps.replicationGoal.candidatesFor(digest) }
    this.#decisions = new PinnedDecisions({
      ...deps,
      renew: (named, closure) => this.#renew(named, closure),
    })
  }

  /** The caller disposes the result. */
  watch(): AsyncDisposable {
    this.#task = this.#deps.tasks.start('path-pins', (signal) => this.#decisions.round(signal))
    return this.#task
  }

  /** Compares the decisions with the pins again, as is needed after a drop. */
  review(): void {
    this.#decisions.outdate()
    this.#task?.wake()
  }

  /** Newest first. */
  list(): PathPin[] {
    return this.#all()
      .toSorted((a, b) => b.atWall - a.atWall)
      .map((one) => this.#viewOf(one))
  }

  #all(): PinnedClosure[] {
    return this.#deps.images.list().filter(isPin)
  }

  /** Starts to pin, or joins the call with this id. The work goes on if the caller leaves. */
  pin(request: PinPathsRequest, by: string): Promise<PinPathsState> {
    const key = JSON.stringify([by, request.id])
    const { progress, outcome } = this.#runs.get(key) ?? this.#start(request, by)
    this.#runs.setNewest(key, { progress, outcome })
    return withTimeoutFallback(this.#deps.clock, outcome, { limitMs: POLL_MS, late: { progress } })
  }

  #start(request: PinPathsRequest, by: string): Run {
    if (this.#making.size >= RUNNING_MAX)
      throw new MeshError('MESH0605', `${RUNNING_MAX} pins are being made, and that is the limit`, {
        hints: ['try again when they have ended'],
      })
    const progress: PinProgress = {
      step: 'reading',
      pathCount: 0,
      narBytes: 0,
      copies: 0,
      copiesWanted: 0,
    }
    const making: Making = { label: request.label, isOvertaken: false }
    this.#making.add(making)
    const running = this.#run(request, by, { progress, making })
    return { progress, outcome: running.finally(() => this.#making.delete(making)) }
  }

  /** Keeps the pins of this label that started before `later`, or before now, from taking it. */
  #overtake(label: string, later?: Making): void {
    for (const making of this.#making) {
      if (making === later) return
      if (label !== '' && making.label === label) making.isOvertaken = true
    }
  }

  /** The old pin of the label is given up only when a store node has all of the new closure. */
  async #run(
    request: PinPathsRequest,
    by: string,
    { progress, making }: { readonly progress: PinProgress; readonly making: Making },
  ): Promise<PinPathsState> {
    const { clock, images, record, onChange, audit, replicationGoal } = this.#deps
    const offered = request.closure && (await this.#read(request.closure))
    const pin = {
      label: request.label,
      paths: checkedPaths(offered ? rootsOf(offered) : request.paths),
    }
    const closure = await locateClosure(this.#deps, pin.paths, {
      onFound({ nar }) {
        progress.pathCount += 1
        progress.narBytes += nar.sizeBytes
      },
    })
    if (offered !== undefined) checkSame(offered, closure)
    progress.step = 'copying'
    using placed = await placeClosure(this.#deps, closure)
    if (making.isOvertaken)
      throw new MeshError(
        'MESH0604',
        `a later command has moved or removed the label ${JSON.stringify(pin.label)}`,
        { hints: ['see the pins: mesh pin'] },
      )
    const { digest, size } = placed.ref
    const name = nameOfPin(pin)
    const before = images.find(name)
    const replaced = isPin(before) && before.digest !== digest ? this.#viewOf(before) : undefined
    if (before === undefined && images.size >= IMAGES_MAX)
      throw new MeshError(
        'MESH0211',
        `${IMAGES_MAX} images and pins have names, and that is the limit`,
        {
          hints: ['see the pins: mesh pin', 'remove one: mesh unpin --label LABEL'],
        },
      )
    const named: PinnedClosure = {
      name,
      digest,
      size,
      pin,
      by,
      system: 'any',
      label: 'pin',
      sizeBytes: progress.narBytes,
      fileCount: progress.pathCount,
      from: { peerId: placed.store.peerId, name: placed.store.name },
      version: (before?.version ?? 0) + 1,
      atWall: clock.wallMs(),
    }
    this.#overtake(pin.label, making)
    await record({ type: 'image-set', ...named })
    onChange()
    await this.#decisions.pointTo(placed.ref, closure)
    // The replaced closure may have had paths that other pins have too.
    this.#task?.wake()
    await audit.add({ by, did: 'pin', to: pin.label, note: pin.paths.join(' ') })
    while (images.isPin(digest)) {
      const { wantedCount, ableCount } = replicationGoal.progressOf(digest)
      progress.copies = replicationGoal.of(digest).stores.length
      progress.copiesWanted = wantedCount
      if (progress.copies >= Math.min(wantedCount, ableCount)) break
      await sleep(clock, LOOK_MS, this.#deps.signal)
    }
    return { pin: this.#viewOf(named), ...(replaced && { replaced }) }
  }

  /** Moves a pin to the contents that the mesh now serves for its closure, unless a command moves or removes it first. */
  async #renew(named: NamedImage, objects: Closure): Promise<void> {
    const { images, record, onChange, audit } = this.#deps
    const { label = '', paths = [] } = named.pin ?? {}
    const { entry, blobs } = encodeClosure(objects)
    const pinned = { entry, objects, metadata: blobs.map(([ref]) => ref) }
    const closure = await locateClosure(this.#deps, paths, { pinned })
    using placed = await placeClosure(this.#deps, closure)
    if (images.find(named.name) !== named) return
    if (placed.ref.digest === named.digest)
      throw new MeshError('MESH0501', 'the root has found only the old content')
    await record({
      ...named,
      ...placed.ref,
      type: 'image-set',
      sizeBytes: closure.values().reduce((sum, { nar }) => sum + nar.sizeBytes, 0),
      fileCount: closure.size,
      from: { peerId: placed.store.peerId, name: placed.store.name },
      version: named.version + 1,
    })
    onChange()
    await this.#decisions.pointTo(placed.ref, closure)
    // Other pins may have paths whose decisions name the old closure.
    this.#task?.wake()
    await audit.add({ by: 'mesh', did: 'pin', to: label, note: paths.join(' ') })
  }

  async #read(ref: BlobRef): Promise<Closure> {
    const closure = await this.#deps.nixObjects.read(ref, this.#deps.signal)
    if (closure !== undefined && closure.size > 0) return closure
    throw new MeshError(
      'MESH0601',
      `${cidOf(ref.digest, 'object')} is no output of Nix or Guix that a connected node has`,
    )
  }

  /** Throws MESH0601 if no pin matches, and MESH0602 unless it is clear which one is meant. */
  async unpin({ label, path, digest }: UnpinPathsRequest, by: string): Promise<PathPin> {
    const { clock, record, onChange } = this.#deps
    const matching = this.#all().filter(
      (one) =>
        (label === undefined || one.pin.label === label) &&
        (path === undefined || one.pin.paths.includes(path)) &&
        (digest === undefined || one.digest === digest),
    )
    const asked =
      path ?? (digest && cidOf(digest, 'object')) ?? `the label ${JSON.stringify(label)}`
    const [first, second] = matching
    if (first === undefined)
      throw new MeshError('MESH0601', `the mesh has no pin of ${asked}`, {
        hints: ['list the pins: mesh pin'],
      })
    const isClear =
      second === undefined &&
      (label !== undefined || path === undefined || first.pin.paths.length === 1)
    const meant = isClear ? first : matching.find(({ pin }) => pin.label === '')
    if (meant === undefined || (label === '' && !isClear))
      throw new MeshError('MESH0602', `${asked} is pinned beside other paths, or more than once`, {
        hints: matching
          .slice(0, 8)
          .map(({ pin }) => `mesh unpin --label ${quoteIfNeeded(pin.label)}`),
      })
    const view = this.#viewOf(meant)
    this.#overtake(meant.pin.label)
    await record({ type: 'image-removed', name: meant.name, by, atWall: clock.wallMs() })
    onChange()
    this.#task?.wake()
    return view
  }

  #viewOf({ digest, size, pin, by, atWall, sizeBytes, fileCount }: PinnedClosure): PathPin {
    const { replicationGoal } = this.#deps
    const { stores, problem: ofAll } = replicationGoal.of(digest)
    const problem =
      ofAll ?? replicationGoal.progressOf(digest).failure ?? this.#decisions.problemOf(digest)
    return {
      digest,
      size,
      kind: 'dir',
      label: pin.label,
      atWall: new Date(atWall).toISOString(),
      paths: pin.paths,
      pathCount: fileCount,
      narBytes: sizeBytes,
      by,
      stores: [...stores],
      ...(problem !== undefined && { problem }),
    }
  }
}

function checkedPaths(named: readonly string[]): string[] {
  const paths = [...new Set(named)].toSorted()
  const wrong = paths.find((path) => parseNixPath(path) === undefined || isDerivation(path))
  if (wrong !== undefined)
    throw new MeshError('MESH0210', `${wrong} is no output or source in a store`, {
      hints: ['name an output, such as /nix/store/HASH-hello-2.12'],
    })
  if (paths.length > PATHS_PER_PIN_MAX)
    throw new MeshError(
      'MESH0211',
      `a pin has at most ${PATHS_PER_PIN_MAX} paths, not ${paths.length}`,
    )
  return paths
}

/** A job's output may have a content that the mesh has refused or dropped since. */
function checkSame(offered: Closure, served: Closure): void {
  for (const object of offered.values()) {
    const other = served.get(object.path)
    if (
      other &&
      contentIdOf(other) === contentIdOf(object) &&
      filesIdOf(other) === filesIdOf(object)
    )
      continue
    throw new MeshError('MESH0604', `the mesh serves ${object.path} with another content`, {
      hints: ["pin the store path, to keep the mesh's content"],
    })
  }
}

/** Operators see this name in the reports of store nodes and buckets. */
function nameOfPin({ label, paths }: PinnedPaths): string {
  const words = label === '' ? nameOf(nixBaseNameOf(paths[0] ?? '')) : label
  const readable = words
    .toLowerCase()
    .replaceAll(/[^a-z0-9_.+-]/g, '-')
    .slice(0, 34)
  const hash = sha256(label === '' ? `paths ${paths.join(' ')}` : `label ${label}`)
  return `mesh.pin.${readable}.${hash.slice(0, 20)}`
}
