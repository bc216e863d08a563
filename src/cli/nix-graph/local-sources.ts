/** Ingests the sources of derivations with their closures. A path that a source only names is no part of these. */
import { lstatSync, readdirSync } from 'node:fs'
import { dirname } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { closureOf, type NixObject } from '../../nix/archives/closure.ts'
import { referencesOf } from '../../nix/derivations/derivation-hash.ts'
import { parseDerivation } from '../../nix/derivations/derivation-text.ts'
import { streamNar } from '../../nix/archives/nar.ts'
import { provenReferences } from '../../nix/paths/proven-references.ts'
import { CandidateHashSet, ReferenceScanner } from '../../formats/nix-references.ts'
import { hashOf, isBaseName, isDerivation } from '../../nix/encoding/store-path.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { LocalNixStoreReader } from './local-nix-store-reader.ts'
import type { LocalNixStore, Registration } from './local-nix-store.ts'
import { readDrvFile } from './read-derivations.ts'

interface Deps {
  readonly nixStore: LocalNixStore
  readonly reader: LocalNixStoreReader
  /** Local prefix of store paths; usually empty. */
  readonly root: string
}

interface Answer {
  readonly valid: ReadonlyMap<string, Registration>
  /** Why a path is not among the valid ones. */
  readonly reason: string
}

interface Listing {
  readonly paths: ReadonlyMap<string, string>
  readonly hashes: CandidateHashSet
}

export class LocalSources {
  readonly #deps: Deps
  readonly #sources: readonly string[]
  readonly #known = new Map<string, NixObject>()
  readonly #closures = new Map<string, Promise<Entry>>()
  #answer: Answer | undefined
  #listing: Listing | undefined

  /** The store is asked once, for all `sources`. */
  constructor(deps: Deps, sources: Iterable<string>) {
    this.#deps = deps
    this.#sources = [...new Set(sources)]
  }

  /** Throws MESH0205 for a missing object, MESH0502 for a changed one, and MESH0212 if its references are unknown. */
  closure(source: string): Promise<Entry> {
    return this.#closures.getOrInsertComputed(source, () => this.#encode(source))
  }

  async #encode(source: string): Promise<Entry> {
    const pending = [source]
    for (let path = pending.pop(); path !== undefined; path = pending.pop()) {
      if (this.#known.has(path)) continue
      const object = await this.#read(path)
      this.#known.set(path, object)
      pending.push(...object.references)
    }
    return this.#deps.reader.encode(closureOf(this.#known, [source]))
  }

  async #ask(): Promise<Answer> {
    try {
      const found = await this.#deps.nixStore.registrations(this.#sources, { withClosure: true })
      const valid = new Map(found.map((registration) => [registration.path, registration]))
      return { valid, reason: 'its store has not registered it' }
    } catch (error) {
      return { valid: new Map(), reason: `its store cannot be asked (${messageOf(error)})` }
    }
  }

  async #read(path: string): Promise<NixObject> {
    const { reader, root } = this.#deps
    if (lstatSync(root + path, { throwIfNoEntry: false }) === undefined)
      throw new MeshError(
        'MESH0205',
        `${root}${path} does not exist, though a derivation needs it`,
        {
          hints: [
            'instantiate the derivation again: the object was removed by a garbage collection',
          ],
        },
      )
    const { valid, reason } = (this.#answer ??= await this.#ask())
    const registration = valid.get(path)
    if (registration !== undefined) return reader.verified(root, registration)
    const { entry, nar } = await reader.content(root + path)
    const candidates = (): Promise<string[]> => this.#namedBy(path, entry)
    const references = await provenReferences({ path, entry, nar, pour: reader.pour, candidates })
    if (references !== undefined) return { path, entry, nar, references: references.toSorted() }
    throw new MeshError(
      'MESH0212',
      `the references of ${root}${path} are unknown: ${reason}, and its content does not prove them`,
      {
        hints: [
          path.startsWith('/gnu/')
            ? 'submit from the store that made the derivation, with guix on the PATH and guix-daemon running'
            : 'submit from the store that made the derivation, with nix-store on the PATH',
        ],
      },
    )
  }

  /** Returns the objects of the store directory that the content names. For a derivation, these are its inputs. */
  async #namedBy(path: string, entry: Entry): Promise<string[]> {
    const { reader, root } = this.#deps
    if (entry.kind === 'file' && isDerivation(path))
      return referencesOf(parseDerivation(readDrvFile(root + path), path))
    const { paths, hashes } = (this.#listing ??= listNixStore(root, dirname(path)))
    const scanner = new ReferenceScanner(hashes)
    await streamNar(entry, reader.pour, async (piece) => scanner.update(piece))
    return [...scanner.found].flatMap((hash) => paths.get(hash) ?? [])
  }
}

function listNixStore(root: string, directory: string): Listing {
  // A lock file or a chroot has the hash of its object and a longer name, so the shortest name comes last and stays.
  const names = readdirSync(root + directory)
    .filter(isBaseName)
    .toSorted((a, b) => b.length - a.length)
  const paths = new Map(names.map((name) => [hashOf(name), `${directory}/${name}`]))
  return { paths, hashes: new CandidateHashSet(paths.keys()) }
}
