/** Turns files into entries of layers. Jobs that share an entry or a layer also share its encoding. */
import { basename } from 'node:path'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import type { FileIndex, FileNode, WalkRecord } from '../../inputs/file-index.ts'
import { generatedFile, layerOf, type CompileLayer, type LayerEntry } from '../../job/derivation.ts'
import type { LocalCache } from '../../job/local-cache.ts'
import { LocalOnly } from '../../local/local-only.ts'
import { because } from '../../local/local-reason.ts'
import { NATIVE_SPECS_IN_IMAGE } from '../inputs/native-cpu.ts'
import type { Toolchain } from '../inputs/toolchain.ts'
import { toolchainNodesOf } from '../inputs/toolchains.ts'
import { isInside, toRelocatedPath, type Relocation } from './relocation.ts'

export const LOCALES = '/usr/lib/locale'
/** `PATH` only leads to programs, which are in the key with their paths. */
export const STYLE_VARIABLES = ['LC_ALL', 'LANG', 'GCC_COLORS', 'PATH']

/** The files of a toolchain, which are never relocated. */
export interface PlacedToolchain {
  readonly nodes: ReadonlySet<FileNode>
  /** These entries include the tracer, which is not in the layer. */
  readonly placed: ReadonlyMap<FileNode, LayerEntry>
  readonly layer: CompileLayer
  readonly tracer: LayerEntry
  /** A digest of all that can change an object, and a text of what can change only messages. */
  readonly identity: Digest
  readonly style: string
}

export class Placer {
  readonly #index: FileIndex
  /** The last entry of each file. */
  readonly #entries = new WeakMap<
    FileNode,
    { readonly base: string | undefined; readonly entry: LayerEntry }
  >()
  readonly #toolchains = new WeakMap<Toolchain, PlacedToolchain & { readonly walks: WalkRecord }>()

  constructor(index: FileIndex) {
    this.#index = index
  }

  /** Throws LocalOnly. */
  place(node: FileNode, relocation: Relocation | undefined, { facts }: LocalCache): LayerEntry {
    const { kind, size, isExecutable: executable } = node
    const target = kind === 'link' ? this.#index.targetOf(node) : undefined
    const digest = kind === 'link' || kind === 'dir' ? undefined : this.#index.digestOf(node, facts)
    const base = relocation && isInside(node.path, relocation.base) ? relocation.base : undefined
    const last = this.#entries.get(node)
    if (last !== undefined && last.base === base) {
      const old = last.entry
      if (old.kind === 'file' && old.digest === digest && old.executable === executable) return old
      if (old.kind === 'link' ? old.target === target : old.kind === 'dir' && kind === 'dir')
        return old
    }
    const path = toRelocatedPath(node.path, relocation)
    let entry: LayerEntry = { path, kind: 'dir' }
    if (target !== undefined) entry = { path, kind: 'link', target }
    if (digest !== undefined)
      entry = { path, kind: 'file', digest, size, executable, from: node.path }
    this.#entries.set(node, { base, entry })
    return entry
  }

  /** `isTied` says that the toolchain depends on `cwd`. Throws LocalOnly. */
  placeToolchain(
    toolchain: Toolchain,
    { cwd, isTied, cache }: { cwd: string; isTied: boolean; cache: LocalCache },
  ): PlacedToolchain {
    const index = this.#index
    const place = (node: FileNode): LayerEntry => this.place(node, undefined, cache)
    const known = this.#toolchains.get(toolchain)
    const isSame = ([node, entry]: [FileNode, LayerEntry]): boolean => place(node) === entry
    if (known && index.isCurrent(known.walks) && known.placed.entries().every(isSame)) return known
    let nodes = new Set<FileNode>()
    let tracerNode: FileNode | undefined
    const walks = index.record(() => {
      nodes = toolchainNodesOf(index, toolchain, { cwd, isTied })
      tracerNode = index.walk(index.root, toolchain.tracer)?.node
    })
    if (tracerNode === undefined) throw new LocalOnly(because('tracerGone', toolchain.tracer))
    const { env, nativeCpu, check, program } = toolchain
    const specs = nativeCpu?.specs
    const entries = [
      ...nodes.values().map(place),
      ...(specs === undefined ? [] : [generatedFile(NATIVE_SPECS_IN_IMAGE, specs)]),
    ]
    const { locale = [], other = [] } = Object.groupBy(entries, ({ path }) =>
      isInside(path, LOCALES) ? 'locale' : 'other',
    )
    const identity = [
      layerOf(other).text.split('\n').toSorted(),
      Object.entries(env).filter(([name]) => !STYLE_VARIABLES.includes(name)),
      [check.expected, nativeCpu?.words, basename(toolchain.tracer)],
    ]
    const placed = {
      nodes,
      walks,
      layer: layerOf(entries),
      tracer: place(tracerNode),
      placed: new Map([...nodes, tracerNode].map((node) => [node, place(node)])),
      identity: sha256(JSON.stringify(identity)),
      style: JSON.stringify([program, layerOf(locale).text, env['PATH']]),
    }
    this.#toolchains.set(toolchain, placed)
    return placed
  }
}
