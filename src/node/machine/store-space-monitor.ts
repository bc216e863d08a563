/** Tracks whether this node's store has disk space for more jobs, with an explanation for users. */
import { formatSize } from '../../base/units.ts'
import { describeHolders } from '../../wire/blobs/storage.ts'
import type { FsBlobStore } from '../../store/fs-blob-store.ts'
import type { StoreSpaceReport } from '../../store/retention/space-manager.ts'

export interface StoreSpaceStatus {
  readonly state: 'ok' | 'full'
  /** Why the store is full; empty otherwise. */
  readonly note: string
}

type Store = Pick<FsBlobStore, 'space' | 'onSpace' | 'retainers'> &
  Partial<Pick<FsBlobStore, 'holdingRequests'>>

export class StoreSpaceMonitor implements Disposable {
  readonly #store: Store
  readonly #directory: string
  readonly #following: Disposable
  #problem = ''
  /** Names the requests that held space in this state of the store. */
  #holders = { text: '', state: '', isCounting: false }
  #now: StoreSpaceStatus
  #onChange: () => void = () => undefined

  /** `directory` is used only in messages. */
  constructor(store: Store, directory: string) {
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

  /** `problem` says why no blobs can be moved to store nodes, and is empty if they can. */
  setProblem(problem: string): void {
    this.#problem = problem
    this.#refresh()
  }

  #refresh(): void {
    this.#now = this.#look()
    this.#onChange()
  }

  #look(): StoreSpaceStatus {
    const space = this.#store.space()
    const { state } = space
    if (state === 'ok') {
      this.#holders = { text: '', state: '', isCounting: false }
      return { state, note: '' }
    }
    // A request takes over a new output from its worker without a change of the held bytes.
    this.#countHolders(
      `${space.usedBytes - space.freeableBytes} ${this.#store.retainers.entryCount}`,
    )
    const parts = [describeShortage(space, this.#directory), this.#holders.text, this.#problem]
    return { state, note: parts.filter(Boolean).join('; ').slice(0, 1024).toWellFormed() }
  }

  #countHolders(state: string): void {
    const holders = this.#holders
    if (holders.isCounting || holders.state === state) return
    Object.assign(holders, { state, isCounting: true })
    // The count fails only if the store is closing.
    void this.#store
      .holdingRequests?.()
      .catch(() => [])
      .then((requests) => {
        Object.assign(holders, { text: describeHolders(requests), isCounting: false })
        this.#refresh()
      })
  }

  [Symbol.dispose](): void {
    this.#following[Symbol.dispose]()
  }
}

function describeShortage(space: StoreSpaceReport, directory: string): string {
  const { freeBytes, floorBytes, usedBytes, freeableBytes, quotaBytes, lowInodes, shortage } = space
  if (lowInodes !== undefined)
    return `${directory} has ${lowInodes.free} inodes free: no new jobs until ${lowInodes.floor} are free`
  const missing = `${formatSize(space.missingBytes)} are missing for new jobs`
  return quotaBytes === undefined || shortage === 'disk'
    ? `${directory} has ${formatSize(freeBytes)} free, and keeps ${formatSize(floorBytes)} free: ${missing}`
    : `pins and unfinished work take ${formatSize(usedBytes - freeableBytes)} of the quota of ${formatSize(quotaBytes)} (store.quota or MESH_QUOTA): ${missing}`
}
