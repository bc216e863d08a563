/** Tracks whether this node's store has disk space for more jobs, with an explanation for users. */
import { formatSize } from '../../base/units.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { StoreSpaceReport } from '../../store/retention/space-manager.ts'

/** Why blobs cannot be moved to store nodes to free space. */
export interface StoreSpaceProblem {
  /** Description of the problem; empty if there is none. */
  readonly problem: string
  /** Whether an operator has to intervene. */
  readonly isStuck: boolean
}

export interface StoreSpaceStatus {
  readonly state: 'ok' | 'full'
  readonly isStuck: boolean
  /** Set if the limit is the quota, and not the disk. */
  readonly isOverQuota?: true
  /** Why the store is full; empty otherwise. */
  readonly note: string
}

export class StoreSpaceMonitor implements Disposable {
  readonly #store: Pick<FsBlobStore, 'space' | 'onSpace'>
  readonly #directory: string
  readonly #following: Disposable
  #problem: StoreSpaceProblem = { problem: '', isStuck: false }
  #now: StoreSpaceStatus
  #onChange: () => void = () => undefined

  /** `directory` is used only in messages. */
  constructor(store: Pick<FsBlobStore, 'space' | 'onSpace'>, directory: string) {
    this.#store = store
    this.#directory = directory
    this.#now = this.#look()
    this.#following = store.onSpace(() => this.#refresh())
  }

  get now(): StoreSpaceStatus {
    // Recompute while the store is full, since the sizes in the status message change without an event.
    return this.#now.state === 'full' ? this.#look() : this.#now
  }

  /** `listener` is called when `now` may have changed. */
  follow(listener: () => void): void {
    this.#onChange = listener
  }

  setProblem(problem: StoreSpaceProblem): void {
    this.#problem = problem
    this.#refresh()
  }

  #refresh(): void {
    this.#now = this.#look()
    this.#onChange()
  }

  #look(): StoreSpaceStatus {
    return roomOf(this.#store.space(), this.#directory, this.#problem)
  }

  [Symbol.dispose](): void {
    this.#following[Symbol.dispose]()
  }
}

function describeShortage(space: StoreSpaceReport, directory: string): string {
  const { freeBytes, floorBytes, usedBytes, freeableBytes, quotaBytes, lowInodes, shortage } = space
  if (lowInodes !== undefined)
    return `${directory} has ${lowInodes.free} inodes free: no new jobs until ${lowInodes.floor} are free`
  return quotaBytes === undefined || shortage === 'disk'
    ? `${directory} has ${formatSize(freeBytes)} free: no new jobs until ${formatSize(floorBytes)} are free`
    : `pins and unfinished work take ${formatSize(usedBytes - freeableBytes)} of the quota of ${formatSize(quotaBytes)}: no new jobs until they take less`
}

function roomOf(
  space: StoreSpaceReport,
  directory: string,
  { problem, isStuck }: StoreSpaceProblem,
): StoreSpaceStatus {
  const { state } = space
  if (state === 'ok') return { state, isStuck: false, note: '' }
  const facts = describeShortage(space, directory)
  const why = problem === '' ? '' : `; ${problem}`
  return {
    state,
    isStuck,
    ...(space.shortage === 'quota' && { isOverQuota: true }),
    note: `${facts}${why}`.slice(0, 1024).toWellFormed(),
  }
}
