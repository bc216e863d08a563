/**
 * Plans how a build gets existing store objects: from a closure in the mesh, or through jobs that fetch them from
 * binary caches in reference order. Workers thus download them directly.
 */
import { NARINFO_INPUT_NAME, type Derivation, type InputRef } from '../wire/jobs/derivation.ts'
import { refOfBytes, type BlobRef, type Digest } from '../wire/core/digest.ts'
import { inputNameOfPath, nameOfDerivation, closureFetchDerivation } from './mesh-derivation.ts'
import { printNarInfo, type NarInfo } from './narinfo.ts'

export type StoreObjectLocation =
  | {
      readonly kind: 'mesh'
      readonly path: string
      readonly closure: BlobRef
      /** Referenced store paths that the closure does not contain. */
      readonly needs: readonly string[]
    }
  /** A store object found in a binary cache; `info.url` is absolute. */
  | { readonly kind: 'cache'; readonly path: string; readonly info: NarInfo }

export type LocateStoreObjects = (
  paths: readonly string[],
) => Promise<ReadonlyMap<string, StoreObjectLocation>>

export class StoreObjectFetchPlan {
  readonly #find: LocateStoreObjects
  readonly #found = new Map<string, StoreObjectLocation | undefined>()
  /** The name of the fetch derivation for each store path. */
  readonly #names = new Map<string, string>()
  readonly #taken: Set<string>
  readonly derivations: Derivation[] = []
  /** Blobs that `derivations` refer to, which the caller must store. */
  readonly blobs = new Map<Digest, Uint8Array>()

  /** `taken` holds the derivation names already used in the graph. */
  constructor(find: LocateStoreObjects, taken: Set<string>) {
    this.#find = find
    this.#taken = taken
  }

  /** Returns those of `paths` whose whole closure can be obtained. */
  async available(paths: readonly string[]): Promise<ReadonlySet<string>> {
    await this.#locate(paths)
    return new Set(paths.filter((path) => this.#isWhole(path)))
  }

  async #locate(paths: readonly string[]): Promise<void> {
    for (
      let unknown = [...new Set(paths)].filter((path) => !this.#found.has(path));
      unknown.length > 0;
    ) {
      const found = await this.#find(unknown)
      for (const path of unknown) this.#found.set(path, found.get(path))
      const references = [...found.values()].flatMap((object) => referencesOf(object))
      unknown = [...new Set(references)].filter((path) => !this.#found.has(path))
    }
  }

  #isWhole(path: string, seen = new Set<string>()): boolean {
    if (seen.has(path)) return true
    seen.add(path)
    const object = this.#found.get(path)
    return object !== undefined && referencesOf(object).every((other) => this.#isWhole(other, seen))
  }

  /** Returns the derivation inputs that provide the paths, which must all be available. */
  inputsFor(paths: Iterable<string>): Record<string, InputRef> {
    const inputs: Record<string, InputRef> = {}
    const add = (path: string): void => {
      const name = inputNameOfPath(path)
      if (name in inputs) return
      inputs[name] = this.#inputFor(path)
      const object = this.#found.get(path)
      if (object?.kind === 'mesh') for (const other of object.needs) add(other)
    }
    for (const path of paths) add(path)
    return inputs
  }

  #inputFor(path: string): InputRef {
    const object = this.#found.get(path)
    if (object === undefined) throw new Error(`${path} is not available`)
    if (object.kind === 'mesh') return { kind: 'entry', entry: { kind: 'dir', ...object.closure } }
    const known = this.#names.get(path)
    if (known !== undefined) return { kind: 'output', derivation: known, output: 'out' }
    const name = this.#nameFor(path)
    this.#names.set(path, name)
    const inputs = this.inputsFor(referencesOf(object))
    this.add(name, new Map([['out', path]]), inputs)
    return { kind: 'output', derivation: name, output: 'out' }
  }

  /** Adds a derivation that outputs existing store objects, taken from `inputs` or fetched. */
  add(
    name: string,
    outputs: ReadonlyMap<string, string>,
    inputs: Readonly<Record<string, InputRef>> = this.inputsFor(outputs.values()),
  ): void {
    const infos = [...outputs.values()].flatMap((path) => {
      const object = this.#found.get(path)
      return object?.kind === 'cache' && !(inputNameOfPath(path) in inputs) ? [object.info] : []
    })
    const recipe = Buffer.from(infos.map(printNarInfo).join('\n'))
    const ref = refOfBytes(recipe)
    this.blobs.set(ref.digest, recipe)
    this.derivations.push(
      closureFetchDerivation(name, outputs, {
        ...inputs,
        [NARINFO_INPUT_NAME]: { kind: 'entry', entry: { kind: 'file', ...ref, executable: false } },
      }),
    )
  }

  #nameFor(path: string): string {
    const plain = nameOfDerivation(path)
    let name = plain
    for (let count = 2; this.#taken.has(name); count++) name = `${plain}-${count}`
    this.#taken.add(name)
    return name
  }
}

/** Returns the other store paths that must be located for this object. */
const referencesOf = (object: StoreObjectLocation): readonly string[] =>
  object.kind === 'mesh'
    ? object.needs
    : object.info.references.filter((path) => path !== object.path)
