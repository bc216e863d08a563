/** Pins protect blobs from eviction indefinitely. Each is a small file named by digest, so it is as durable as the blobs. */
import { mkdirSync, readdirSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { Logger } from 'pino'
import * as z from 'zod'
import { MeshError, messageOf } from '../../base/errors.ts'
import { isDigest, type Digest } from '../../wire/core/digest.ts'
import { replaceFile, syncDirectory } from '../../io/fs/replace-file.ts'
import { RetainedEntry } from './retained-entry.ts'
import { Listeners } from './listeners.ts'

const PINS_MAX = 10_000
const LABEL_LENGTH_MAX = 200
const SUFFIX = '.json'

export const StoredPin = RetainedEntry.extend({
  label: z.string().max(LABEL_LENGTH_MAX),
  /** Creation time in ISO format. Also distinguishes successive pins of one digest. */
  atWall: z.string().max(40),
  /** Timestamp of the bucket's hold for this digest, if that hold was written for another pin of the same digest. */
  holdAtWall: z.string().max(40).optional(),
  /** Whether the pin is hidden from members. */
  isPrivate: z.boolean().optional(),
})
export type StoredPin = z.infer<typeof StoredPin>

export class Pins {
  readonly #directory: string
  readonly #pins = new Map<Digest, StoredPin>()
  readonly #added = new Listeners<StoredPin>()
  readonly #onAdded: (entry: RetainedEntry) => void

  /** Loads the existing pins, in a few milliseconds per thousand. */
  constructor(
    deps: { readonly log: Logger; readonly onAdded: (entry: RetainedEntry) => void },
    options: { readonly directory: string },
  ) {
    this.#directory = options.directory
    this.#onAdded = deps.onAdded
    mkdirSync(this.#directory, { recursive: true })
    for (const pin of readPins(this.#directory, deps.log)) this.#pins.set(pin.digest, pin)
    // A crash while pinning leaves a temporary file.
    for (const name of readdirSync(this.#directory))
      if (name.endsWith('.new')) rmSync(join(this.#directory, name))
  }

  get count(): number {
    return this.#pins.size
  }

  find(digest: Digest): StoredPin | undefined {
    return this.#pins.get(digest)
  }

  list(): readonly StoredPin[] {
    return [...this.#pins.values()]
  }

  /** Durably adds or replaces a pin. The blobs need not be stored yet. Throws MESH0211 at PINS_MAX. */
  add(pin: StoredPin): void {
    const parsed = StoredPin.parse(pin)
    if (this.#pins.size >= PINS_MAX && !this.#pins.has(parsed.digest))
      throw new MeshError('MESH0211', `there are ${PINS_MAX} pins, which is the limit`, {
        where: this.#directory,
        hints: ['remove pins that are not needed any more'],
      })
    replaceFile(this.#path(parsed.digest), `${JSON.stringify(parsed)}\n`)
    this.#pins.set(parsed.digest, parsed)
    this.#onAdded(parsed)
    void this.#added.tell(parsed)
  }

  onAdded(listener: (pin: StoredPin) => void): Disposable {
    return this.#added.add(listener)
  }

  /** Returns false if the digest was not pinned. */
  remove(digest: Digest): boolean {
    if (!this.#pins.has(digest)) return false
    rmSync(this.#path(digest), { force: true })
    syncDirectory(this.#directory)
    return this.#pins.delete(digest)
  }

  #path(digest: Digest): string {
    return join(this.#directory, `${digest}${SUFFIX}`)
  }
}

/** Reads the pins of a store, and changes nothing. */
export const readPins = (directory: string, log?: Logger): StoredPin[] =>
  readdirSync(directory).flatMap((name) => {
    const digest = name.slice(0, -SUFFIX.length)
    return name.endsWith(SUFFIX) && isDigest(digest)
      ? readPin(join(directory, name), digest, log)
      : []
  })

/** Reads a pin. A corrupt file still pins the digest in its name, as a directory. */
function readPin(path: string, digest: Digest, log: Logger | undefined): StoredPin {
  try {
    const pin = StoredPin.parse(JSON.parse(readFileSync(path, 'utf8')))
    if (pin.digest === digest) return pin
    log?.warn({ path, digest: pin.digest }, 'pin is of another digest than its name says')
  } catch (error) {
    log?.warn({ path, reason: messageOf(error) }, 'pin cannot be read')
  }
  return { digest, size: 0, kind: 'dir', label: '', atWall: '' }
}
