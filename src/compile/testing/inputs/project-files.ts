/**
 * The project as tests see it on a worker: its source and build directories with all names, but only with the contents
 * that a test is likely to read, or has asked for.
 */
import { basename, dirname } from 'node:path'
import { isInside } from '../../cc/job/relocation.ts'
import { PRIVATE_NAME } from '../../cc/inputs/guesses.ts'
import type { FactStore, FileIndex, FileNode } from '../../inputs/file-index.ts'
import { findFileWith, type SecretValueSet } from '../../inputs/secret-values.ts'
import { LocalOnly } from '../../local/local-only.ts'
import {
  childrenOf,
  identityOfNode,
  itemOf,
  Layer,
  listingOf,
  statusOf,
  type Item,
  type Presence,
} from './layer.ts'

const ENTRIES_MAX = 200_000
/** Files up to this size are sent unasked, until their total reaches the second limit. */
const EAGER_BYTES = { each: 256 * 1024, all: 32 * 1024 * 1024 }
/** A wanted file brings the others of its directory, if all have no more than this. */
const SIBLINGS_BYTES_MAX = 16 * 1024 * 1024
/** Tests rarely read these. */
const OF_BUILD = /\.(?:[oad]|lo|obj|dwo|[gp]ch|gcno|ninja|rlib|rmeta)$/
const SOURCE = /\.(?:[ch](?:pp|xx|c|h)?|rs)$/
const CLOSED_DIRECTORY = /^(?:CMakeFiles|Testing|meson-(?:private|logs|info)|node_modules|.*\.p)$/
const READ_BY_OTHERS = 0o044

export interface FileDeps {
  readonly index: FileIndex
  readonly facts: FactStore
  readonly secrets: SecretValueSet
}

export class ProjectFiles {
  /** The project at the first scan, which a worker assembles once, and what has changed or been asked for since. */
  base: Layer
  changes: Layer
  readonly roots: readonly string[]
  readonly #deps: FileDeps
  readonly #wanted = new Set<string>()
  #items = new Map<string, Item>()

  constructor(
    deps: FileDeps,
    roots: readonly string[],
    positions: { changes: number; base: number },
  ) {
    this.#deps = deps
    this.roots = roots
    this.changes = new Layer(positions.changes)
    this.base = new Layer(positions.base)
  }

  has(path: string): boolean {
    return this.roots.some((root) => isInside(path, root))
  }

  /** Whether an entry of the project must not leave this machine. Throws LocalOnly. */
  isPrivate(node: FileNode): boolean {
    const root =
      this.roots
        .filter((one) => isInside(node.path, one))
        .toSorted()
        .at(-1) ?? ''
    const below = node.path.slice(root.length)
    if (below.includes('/.') || below.split('/').some((name) => PRIVATE_NAME.test(name)))
      return true
    if (node.kind !== 'file') return node.kind === 'other'
    const modeOf = (path: string): number => statusOf(path)?.mode ?? 0
    if (!(modeOf(node.path) & READ_BY_OTHERS) && modeOf(root) & READ_BY_OTHERS) return true
    this.#deps.index.digestOf(node, this.#deps.facts)
    return findFileWith(this.#deps.secrets, [node]) !== undefined
  }

  /** Makes the next scan include the contents of a file, or the entries of a directory. */
  want(node: FileNode): void {
    for (let at = node; this.has(at.path); at = at.parent) this.#wanted.add(at.path)
    if (node.kind !== 'file') return
    const siblings = childrenOf(this.#deps.index, node.parent).filter(
      ({ kind, name }) => kind === 'file' && !OF_BUILD.test(name),
    )
    if (siblings.reduce((sum, { size }) => sum + size, 0) > SIBLINGS_BYTES_MAX) return
    for (const { path } of siblings) this.#wanted.add(path)
  }

  /** Reads the project as of the index's last refresh. Throws LocalOnly. */
  scan(): void {
    const items = new Map<string, Item>()
    let eagerBytes = 0
    // The list grows in the loop, so files near the top come first.
    const nodes = this.roots.toReversed().flatMap((root) => this.#deps.index.entryAt(root) ?? [])
    for (const node of nodes) {
      const { path, name, kind, size } = node
      if (items.has(path)) continue
      if (nodes.length > ENTRIES_MAX)
        throw new LocalOnly(`its project has more than ${ENTRIES_MAX} files`)
      const isWanted = this.#wanted.has(path)
      const isEager =
        size <= EAGER_BYTES.each &&
        !OF_BUILD.test(name) &&
        !SOURCE.test(name) &&
        (kind !== 'file' || (eagerBytes += size) <= EAGER_BYTES.all)
      let item = this.#itemOf(node, kind !== 'file' || size === 0 || isWanted || isEager)
      const isClosed = CLOSED_DIRECTORY.test(name) && !isWanted && !this.roots.includes(path)
      if (kind === 'dir' && item.presence === 'present' && !isClosed) {
        const children = childrenOf(this.#deps.index, node)
        const listing = listingOf(children.map((child) => child.name))
        if (item.listing !== listing) item = { ...item, listing }
        for (const child of children) nodes.push(child)
      }
      items.set(path, item)
    }
    this.#items = items
    // A layer cannot hide an entry of a lower one.
    const hasLost = this.base.items
      .entries()
      .some(([path, { entry }]) => items.get(path)?.entry.kind !== entry.kind)
    if (hasLost || this.base.items.size === 0) this.base = this.base.withItems(items)
    const changed = items.entries().filter(([path, item]) => this.base.items.get(path) !== item)
    this.changes = this.changes.withItems(new Map(changed))
  }

  #itemOf(node: FileNode, isSent: boolean): Item {
    const last = this.#items.get(node.path)
    const isSame = last?.identity === identityOfNode(node) && node.kind !== 'dir' && !node.isRacy
    if (isSame && (last.presence !== 'withheld' || !isSent)) return last
    let item: Item
    try {
      // The contents of a withheld file are searched for secrets when a test asks for them.
      const isHidden = basename(node.path).startsWith('.') && this.has(dirname(node.path))
      const presence: Presence = isSent ? 'present' : 'withheld'
      const isPrivate = isSent ? this.isPrivate(node) : isHidden || PRIVATE_NAME.test(node.name)
      item = itemOf(this.#deps, node, isPrivate ? 'private' : presence)
    } catch (error) {
      if (!(error instanceof LocalOnly)) throw error
      item = itemOf(this.#deps, node, 'private')
    }
    return last?.line === item.line && last.identity === item.identity && isEqual(last, item)
      ? last
      : item
  }
}

const isEqual = (a: Item, b: Item): boolean => JSON.stringify(a.entry) === JSON.stringify(b.entry)
