/**
 * Records which pins of a store another node or the bucket has confirmed. A revoked or stopped node cannot ask any more, so
 * this record decides whether its data may be deleted.
 */
import { existsSync, mkdirSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { isDiskFull } from '../../base/errors.ts'
import { replaceFile, syncDirectory } from '../../io/fs/replace-file.ts'
import type { Pins } from '../../store/retention/pins.ts'
import type { Pin } from '../../wire/blobs/storage.ts'
import { pinIdOf } from '../../wire/caches/bucket-format.ts'
import { cidOf } from '../../wire/core/digest.ts'
import { isImagePin } from '../bucket/hold-controller.ts'

export const cidOfPin = ({ digest, kind }: Pin): string =>
  cidOf(digest, kind === 'dir' ? 'object' : 'raw')

export class HandedPins {
  readonly #directory: string

  constructor(storeDirectory: string) {
    this.#directory = join(storeDirectory, 'handed-pins')
  }

  /** Returns the pins that no other node is known to have. Those of images follow the root's list instead. */
  lackingAmong(pins: Pick<Pins, 'list'>): Pin[] {
    return pins.list().filter((pin) => !isImagePin(pin) && !existsSync(this.#pathOf(pin)))
  }

  /** A pin that cannot be recorded, as on a full disk, still counts as not handed over. */
  add(pin: Pin): void {
    if (existsSync(this.#pathOf(pin))) return
    try {
      mkdirSync(this.#directory, { recursive: true })
      replaceFile(this.#pathOf(pin), '')
    } catch (error) {
      if (!isDiskFull(error)) throw error
    }
  }

  remove(pin: Pin): void {
    if (!existsSync(this.#pathOf(pin))) return
    rmSync(this.#pathOf(pin))
    syncDirectory(this.#directory)
  }

  #pathOf(pin: Pin): string {
    return join(this.#directory, pinIdOf(pin))
  }
}
