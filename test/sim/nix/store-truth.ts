/** What is true about the store objects of a simulation. The coordinator learns it only as evidence. */
import { encodeClosure, type Closure, type NixObject } from '../../../src/nix/archives/closure.ts'
import type { NarHashAndSize } from '../../../src/nix/archives/nar.ts'
import { fingerprintOf } from '../../../src/nix/caches/narinfo.ts'
import type { Measurement } from '../../../src/nix/paths/path-origin.ts'
import { fixedOutputPath, nameOf, nixBaseNameOf } from '../../../src/nix/encoding/store-path.ts'
import type { BlobRef, Digest } from '../../../src/wire/core/digest.ts'
import type { Entry } from '../../../src/wire/core/tree.ts'
import { fileEntry, sha } from '../../scheduler/samples.ts'

export const STORE = '/nix/store'

export const narOf = (entry: Entry): NarHashAndSize => ({
  sha256: sha(`nar ${JSON.stringify(entry)}`),
  sizeBytes: entry.kind === 'symlink' ? 100 : 100 + entry.size,
})

/** Stands for a hash algorithm that the rule does not try by itself. */
export const otherHashOf = (entry: Entry): { algorithm: string; hex: string } => ({
  algorithm: 'sha1',
  hex: narOf(entry).sha256.slice(0, 40),
})

/** Returns an object whose NAR hash is that of its files. */
export function objectOf(
  path: string,
  text: string,
  references: readonly string[] = [],
): NixObject {
  const entry = fileEntry(text)
  return { path, entry, nar: narOf(entry), references: references.toSorted() }
}

export const closureWith = (...objects: readonly NixObject[]): Closure =>
  new Map(objects.map((one) => [one.path, one]))

/** Covers all of an object, without the digests of the code under test. */
export const identityOf = ({ path, entry, nar, references }: NixObject): string =>
  `${path} ${narOf(entry).sha256} ${nar.sha256} ${nar.sizeBytes} ${references.join()}`

export class StoreTruth {
  readonly #closures = new Map<Digest, Closure>()
  readonly #genuine = new Set<string>()
  readonly #signed = new Set<string>()

  add(closure: Closure): Extract<Entry, { kind: 'dir' }> {
    const { entry } = encodeClosure(closure)
    this.#closures.set(entry.digest, closure)
    return entry
  }

  closureAt({ digest }: Pick<BlobRef, 'digest'>): Closure {
    return this.#closures.get(digest) ?? new Map()
  }

  /** Records an honest build, a content that its path proves, or what a member with the right to supply has sent. */
  vouchFor(object: NixObject): NixObject {
    const { sha256, sizeBytes } = narOf(object.entry)
    if (object.nar.sha256 === sha256 && object.nar.sizeBytes === sizeBytes)
      this.#genuine.add(identityOf(object))
    return object
  }

  isGenuine(object: NixObject): boolean {
    return this.#genuine.has(identityOf(object))
  }

  /** Publishes the object at the root's upstream. */
  sign(object: NixObject): NixObject {
    this.#signed.add(fingerprintOf(object))
    return this.vouchFor(object)
  }

  signersOf(object: NixObject): string[] {
    return this.#signed.has(fingerprintOf(object)) ? ['upstream-1:key'] : []
  }
}

export function measure({ path, entry, references }: NixObject, triesAll: boolean): Measurement {
  const own = fixedOutputPath(STORE, nameOf(nixBaseNameOf(path)), otherHashOf(entry))
  return {
    nar: narOf(entry),
    ...(triesAll && { isAddressed: references.length === 0 && own === path }),
  }
}
