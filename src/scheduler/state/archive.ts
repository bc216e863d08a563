/**
 * Keeps the older direct jobs and cache hits of builds in compressed pages, which take a tenth of the memory. Archiving
 * is transparent and not journaled: a lookup by id or name restores the page.
 *
 * A restored step is a new object. A reference kept across events stays readable, but sees no later change.
 */
import { NIX_STORE_BUILDER } from '../../wire/jobs/derivation.ts'
import type { Attempt, Job, Request, Step } from './model.ts'
import { ArchivedPage, type PagedMap } from './paged-map.ts'
import { stepOutcomeOf } from './tally.ts'

/** Maximum number of finished steps, across all builds, that stay uncompressed in memory. */
const LOADED_STEPS_MAX = 1_024
const PAGE_STEPS_MAX = 128

/** Stores a value compactly. The returned function gives a deep copy of it. */
export type ValueCompressor = <T>(value: T) => () => T

interface Indexes {
  readonly steps: PagedMap<Step>
  readonly jobs: PagedMap<Job>
  readonly attempts: PagedMap<Attempt>
}

type Archivable = Step & { readonly job: Job }

/** Whether the step has succeeded and no other step, lease or user override refers to it or its job. */
function isArchivable(step: Step): step is Archivable {
  const { job, request } = step
  // Skip a request that was closed and then retried: the replication of its outputs holds references to its steps.
  if (request.state === 'active' && request.inParts?.isOpen !== true) return false
  return (
    step.phase === 'done' &&
    step.dependencies.length + step.dependents.length + step.earlier.length === 0 &&
    (step.boost ?? step.hold ?? step.failure) === undefined &&
    // Keep Nix builds uncompressed, since the search for their logs covers only uncompressed steps.
    step.derivation.builder !== NIX_STORE_BUILDER &&
    job?.id === step.id &&
    job.phase === 'closed' &&
    job.shownBy.size === 1 &&
    job.attempts.every(({ inSlot, state }) => inSlot !== undefined && state === 'done')
  )
}

type Without<T, K extends keyof T> = Omit<T, K> & Record<K, undefined>

/** A step without its object references. They are set to undefined, not omitted, to keep V8's object shapes. */
interface Row {
  readonly step: Without<Step, 'request' | 'job' | 'ending'>
  readonly job: Without<Job, 'shownBy' | 'attempts'>
  readonly attempts: readonly Without<Attempt, 'job'>[]
}

const rowOf = (step: Archivable): Row => ({
  step: { ...step, request: undefined, job: undefined, ending: undefined },
  job: { ...step.job, shownBy: undefined, attempts: undefined },
  attempts: step.job.attempts.map((attempt) => ({ ...attempt, job: undefined })),
})

function stepOf(row: Row, request: Request): Archivable {
  const job: Job = { ...row.job, shownBy: new Set(), attempts: [] }
  const step: Archivable = { ...row.step, request, job }
  job.shownBy.add(step)
  for (const attempt of row.attempts) job.attempts.push({ ...attempt, job })
  step.ending = stepOutcomeOf(step)
  return step
}

/** Steps of one request, with their jobs and attempts. */
class StepPage extends ArchivedPage {
  readonly request: Request
  readonly ids: readonly string[]
  readonly #archive: StepArchive
  readonly #rows: () => Row[]

  constructor(
    archive: StepArchive,
    request: Request,
    steps: readonly Archivable[],
    pack: ValueCompressor,
  ) {
    super()
    this.request = request
    this.ids = steps.flatMap(({ job }) => [job, ...job.attempts]).map(({ id }) => id)
    this.#archive = archive
    this.#rows = pack(steps.map(rowOf))
  }

  read(): Archivable[] {
    return this.#rows().map((row) => stepOf(row, this.request))
  }

  restore(): void {
    this.#archive.restore(this)
  }
}

/** Yields the steps that pass the filter, for reading only. Compressed steps are yielded as copies and stay compressed. */
export function* readSteps(
  { steps }: Request,
  isChosen: (name: string, index: number) => boolean = () => true,
): Generator<Step> {
  const copies = new Map<string, Step>()
  for (const [name, place] of steps.places().filter(([key], index) => isChosen(key, index))) {
    if (place instanceof StepPage && !copies.has(name))
      for (const copy of place.read()) copies.set(copy.derivation.name, copy)
    const step = place instanceof ArchivedPage ? copies.get(name) : place
    copies.delete(name)
    if (step !== undefined) yield step
  }
}

export class StepArchive {
  readonly #indexes: Indexes
  readonly #pages = new Set<StepPage>()
  /** Finished steps that are not yet stored in compressed pages, oldest first. */
  readonly #candidates = new Map<Request, Step[]>()
  #candidateCount = 0

  constructor(indexes: Indexes) {
    this.#indexes = indexes
  }

  offer(step: Step): void {
    if (!step.isIndependent) return
    const steps = this.#candidates.getOrInsertComputed(step.request, () => [])
    steps.push(step)
    this.#candidateCount += 1
  }

  /** Compresses up to `pageCount` pages of finished steps, each from the request with the most. Call only between events. */
  shrink(pack: ValueCompressor, pageCount: number, loadedMax = LOADED_STEPS_MAX): void {
    for (let left = pageCount; left > 0 && this.#candidateCount > loadedMax; left -= 1) {
      const [request, candidates] = this.#candidates
        .entries()
        .reduce((most, other) => (other[1].length > most[1].length ? other : most))
      const oldest = candidates.splice(0, PAGE_STEPS_MAX)
      this.#candidateCount -= oldest.length
      if (candidates.length === 0) this.#candidates.delete(request)
      const steps = oldest.filter(isArchivable)
      if (steps.length === 0) continue
      const page = new StepPage(this, request, steps, pack)
      this.#pages.add(page)
      for (const step of steps) this.#index(step, page)
    }
  }

  restore(page: StepPage): void {
    const isEvicted = !this.#pages.delete(page)
    for (const step of page.read())
      if (isEvicted) page.request.steps.set(step.derivation.name, step)
      else {
        this.#index(step, undefined)
        this.offer(step)
      }
  }

  #index(step: Archivable, page: ArchivedPage | undefined): void {
    const { steps, jobs, attempts } = this.#indexes
    step.request.steps.set(step.derivation.name, page ?? step)
    steps.set(step.id, page ?? step)
    jobs.set(step.id, page ?? step.job)
    for (const attempt of step.job.attempts) attempts.set(attempt.id, page ?? attempt)
  }

  /** Yields copies of the attempts that are stored in compressed pages, newest page first. */
  *attempts(): Generator<Attempt> {
    for (const page of [...this.#pages].toReversed())
      for (const { job } of page.read()) yield* job.attempts
  }

  /** Drops an evicted request's compressed steps from the indexes. Clients that watch the request can still read them. */
  evict(request: Request): void {
    if (request.inParts === undefined) return
    const { steps, jobs, attempts } = this.#indexes
    this.#candidateCount -= this.#candidates.get(request)?.length ?? 0
    this.#candidates.delete(request)
    for (const [, page] of request.steps.places()) {
      if (!(page instanceof StepPage) || !this.#pages.delete(page)) continue
      for (const index of [steps, jobs, attempts]) for (const id of page.ids) index.delete(id)
    }
  }
}
