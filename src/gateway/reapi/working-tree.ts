/**
 * Builds the initial tree of a Remote Execution API action: its inputs, the parent directories of its outputs, and the
 * directories that collect the outputs afterwards.
 */
import { posix } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import type { TreeEntry } from '../../wire/core/tree.ts'
import type { DirEntry, InputRootConverter } from './input-roots.ts'

/** A tree of directories that must exist. An output is a leaf. */
type Places = Map<string, Places>

/** Splits a relative path. Throws MESH0210 if it is absolute or contains `..`. */
export function segmentsOf(path: string): string[] {
  const segments = path.split('/').filter((segment) => segment !== '' && segment !== '.')
  if (!path.startsWith('/') && !segments.includes('..')) return segments
  throw new MeshError('MESH0210', `the path ${JSON.stringify(path)} leads out of the action`)
}

/**
 * Returns the path of an output below the input root. It may begin with `..`, as Siso's outputs beside its working
 * directory do. Throws MESH0210 if it leaves the input root, or is a parent of the working directory.
 */
export function outputSegmentsOf(output: string, directory: string): string[] {
  const working = segmentsOf(directory)
  const [, ups = '', rest = ''] = /^((?:\.\.\/)*)(.*)$/s.exec(output) ?? []
  const depth = working.length - ups.length / '../'.length
  const segments = [...working.slice(0, depth), ...segmentsOf(depth < 0 ? output : rest)]
  if (segments.length >= working.length || segments.some((name, at) => name !== working[at]))
    return segments
  throw new MeshError(
    'MESH0210',
    `the output ${JSON.stringify(output)} contains the working directory; declare the paths in it`,
  )
}

/** A group of outputs with the same parent directory, which the action script collects together. */
export interface OutputGroup {
  /** The parent directory, relative to the working directory; empty for the working directory itself. */
  readonly parent: string
  /** Output paths, relative to the working directory. The empty path gets a group of its own. */
  readonly paths: readonly string[]
  /** Whether the outputs are copied instead of moved, because they overlap with other outputs. */
  readonly isCopied: boolean
}

/** Groups outputs by parent. Groups are stored by index, so a result has two levels however deep its outputs are. */
export function outputGroupsOf(outputs: readonly string[], directory = ''): OutputGroup[] {
  const all = new Set(
    outputs.map((output) =>
      posix.relative(`/${directory}`, `/${outputSegmentsOf(output, directory).join('/')}`),
    ),
  )
  const hasWhole = all.delete('')
  const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')))
  const isInside = (parent: string): boolean =>
    parent !== '' && (all.has(parent) || isInside(parentOf(parent)))
  const places = [...Map.groupBy([...all].toSorted(), parentOf)].map(
    ([parent, paths]): OutputGroup => ({
      parent,
      paths,
      isCopied: isInside(parent),
    }),
  )
  return hasWhole ? [...places, { parent: '', paths: [''], isCopied: true }] : places
}

/**
 * Returns the tree that action-script.ts starts with. `outputs` are relative to `directory`, and those in `made` are
 * created as directories.
 */
export async function workingTree(
  roots: InputRootConverter,
  inputs: DirEntry,
  {
    directory,
    outputs,
    made,
  }: {
    readonly directory: string
    readonly outputs: readonly string[]
    readonly made: readonly string[]
  },
): Promise<DirEntry> {
  const places: Places = new Map()
  for (const path of ['', ...made])
    addPlace(places, outputSegmentsOf(path, directory)).set('', new Map())
  for (const output of outputs) addPlace(places, outputSegmentsOf(output, directory))
  const empty = await roots.put([])
  const kept = outputGroupsOf(outputs, directory).map((_, at): TreeEntry => ({
    name: String(at),
    entry: empty,
  }))
  return roots.put([
    { name: 'out', entry: await roots.put(kept) },
    { name: 'work', entry: await layOut(roots, inputs, places) },
  ])
}

function addPlace(places: Places, segments: readonly string[]): Places {
  let place = places
  for (const segment of segments) {
    const next = place.getOrInsertComputed(segment, () => new Map())
    place = next
  }
  return place
}

async function layOut(
  roots: InputRootConverter,
  inputs: DirEntry | undefined,
  places: Places,
): Promise<DirEntry> {
  const entries: TreeEntry[] = []
  const left = new Map(places)
  left.delete('')
  for (const { name, entry } of inputs === undefined ? [] : await roots.listing(inputs)) {
    const place = left.get(name)
    left.delete(name)
    if (place !== undefined && entry.kind === 'dir')
      entries.push({ name, entry: await layOut(roots, entry, place) })
    else entries.push({ name, entry })
  }
  for (const [name, place] of left)
    if (place.size > 0) entries.push({ name, entry: await layOut(roots, undefined, place) })
  return roots.put(entries)
}
