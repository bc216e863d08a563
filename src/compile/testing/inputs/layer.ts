/** A layer of a test's image: files of this machine, and a table of the attributes that an image cannot have. */
import { lstatSync, type Stats } from 'node:fs'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import { sha256 } from '../../../wire/core/digest.ts'
import type { FactCache, FileIndex, FileNode } from '../../inputs/file-index.ts'
import { generatedFile, layerOf, type CompileLayer, type LayerEntry } from '../../job/derivation.ts'

/** The directory of a job with the observer's files. */
export const JOB_DIRECTORY = '/.mesh-test'
/** As in attributes.c. A job has an empty file in place of a withheld or private one. */
const PRESENCES = ['present', 'withheld', 'private'] as const
export type Presence = (typeof PRESENCES)[number]

export const NS_PER_SECOND = 1_000_000_000n
const NOTHING = Buffer.alloc(0)
const EMPTY = { kind: 'file', digest: sha256(NOTHING), size: 0, bytes: NOTHING } as const

export interface Item {
  readonly entry: LayerEntry
  readonly presence: Presence
  /** Changes with the file. A directory keeps its own while its entries change. */
  readonly identity: string
  /** For a directory of which the job has all entries: their names. */
  readonly listing?: string | undefined
  /** The line of the table, with one character for each byte. */
  readonly line: string
}

export const statusOf = (path: string): Stats | undefined =>
  ifAccessible(() => lstatSync(path, { throwIfNoEntry: false }), 'ENAMETOOLONG')

export const identityOfNode = ({ kind, inode, changedAtMs }: FileNode): string =>
  kind === 'dir' ? 'dir' : `${inode} ${changedAtMs}`

/** Returns the identity that the entry at a path has now, or undefined if there is none. */
export function identityAt(path: string): string | undefined {
  const status = statusOf(path)
  return status && (status.isDirectory() ? 'dir' : `${status.ino} ${status.ctimeMs}`)
}

export const listingOf = (names: readonly string[]): string => sha256(names.toSorted().join('/'))
export const listingAt = (path: string): string => listingOf(readdirOrEmptySync(path))

/** Returns the entries of a directory whose names a job can have. Throws LocalOnly. */
export function childrenOf(index: FileIndex, { path }: FileNode): FileNode[] {
  const names = readdirOrEmptySync(path).filter((name) => !/[\n\uFFFD]/.test(name))
  return names.flatMap((name) => index.entryAt(`${path}/${name}`) ?? [])
}

/** Throws LocalOnly if a present file cannot be read. */
export function itemOf(
  { index, facts }: { readonly index: FileIndex; readonly facts: FactCache },
  node: FileNode,
  presence: Presence,
): Item {
  const { path, kind, size, isExecutable: executable } = node
  let entry: LayerEntry = { ...EMPTY, path, executable, from: path }
  if (kind === 'dir') entry = { path, kind }
  else if (kind === 'link' && presence !== 'private')
    entry = { path, kind, target: index.targetOf(node) }
  else if (presence === 'present')
    entry = {
      path,
      kind: 'file',
      digest: index.digestOf(node, facts),
      size,
      executable,
      from: path,
    }
  const status =
    presence === 'private' ? undefined : ifAccessible(() => lstatSync(path, { bigint: true }))
  const { mode = 0, uid = 0, gid = 0, nlink = 0, ino = 0, mtimeNs = 0n } = status ?? {}
  const time = mtimeNs < 0n ? [0, 0] : [mtimeNs / NS_PER_SECOND, mtimeNs % NS_PER_SECOND]
  const fields = [
    PRESENCES.indexOf(presence),
    mode,
    uid,
    gid,
    nlink,
    ino,
    status ? size : 0,
    ...time,
  ]
  const line = `${Buffer.from(path).toString('latin1')}\0${fields.join(' ')}\n`
  return { entry, presence, identity: identityOfNode(node), line }
}

/** Immutable, so that a running job keeps its view of the files. */
export class Layer {
  readonly items: ReadonlyMap<string, Item>
  readonly #position: number
  readonly #generated: readonly LayerEntry[]
  #encoded: CompileLayer | undefined

  /** `position` counts from the topmost layer of a job. */
  constructor(
    position: number,
    items: ReadonlyMap<string, Item> = new Map(),
    generated: readonly LayerEntry[] = [],
  ) {
    this.#generated = generated
    this.#position = position
    this.items = items
  }

  get encoded(): CompileLayer {
    if (this.#encoded !== undefined) return this.#encoded
    const items = [...this.items.values()]
    const table = Buffer.from(
      items
        .map(({ line }) => line)
        .toSorted()
        .join(''),
      'latin1',
    )
    const own = generatedFile(`${JOB_DIRECTORY}/table${this.#position}`, table)
    return (this.#encoded = layerOf([...items.map(({ entry }) => entry), own, ...this.#generated]))
  }

  /** Returns this layer if it has just these items. */
  withItems(items: ReadonlyMap<string, Item>): Layer {
    const isSame =
      items.size === this.items.size &&
      items.entries().every(([path, item]) => this.items.get(path) === item)
    return isSame ? this : new Layer(this.#position, items)
  }
}

/** The layers of one job, topmost first. */
export type View = readonly Layer[]

export const findItem = (view: View, path: string): Item | undefined =>
  view
    .values()
    .map(({ items }) => items.get(path))
    .find(Boolean)

/** A layer may have a directory only as the way to its own files, above one that has all entries. */
export const findListing = (view: View, path: string): string | undefined =>
  view
    .values()
    .map(({ items }) => items.get(path)?.listing)
    .find(Boolean)
