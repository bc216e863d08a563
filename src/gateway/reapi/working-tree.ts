/**
 * The directories of an action of the Remote Execution API: its inputs as they lie where it works, with a directory for
 * each of its outputs, and the places to which its outputs go when it has ended.
 */
import { MeshError } from '../../base/errors.ts'
import type { TreeEntry } from '../../wire/core/tree.ts'
import type { DirEntry, InputRoots } from './input-roots.ts'

/** A directory that is real, with those in it; an output has none. */
type Places = Map<string, Places>

/** The segments of a path in the action. Throws MESH0210 for one that leads out of it. */
export function segmentsOf(path: string): string[] {
  const segments = path.split('/').filter((segment) => segment !== '' && segment !== '.')
  if (!path.startsWith('/') && !segments.includes('..')) return segments
  throw new MeshError('MESH0210', `the path ${JSON.stringify(path)} leads out of the action`)
}

/** Outputs of one directory, which the script keeps together. */
export interface Place {
  /** Below the working directory, as are the paths; empty for that itself. */
  readonly parent: string
  /** An empty path is the working directory, which has a place to itself. */
  readonly paths: readonly string[]
  /** They lie in another output, or hold the others: moving them would change that. */
  readonly isCopied: boolean
}

/** Each place is named by its number, so a result has two trees however deep its outputs lie. */
export function placesOf(outputs: readonly string[]): Place[] {
  const all = new Set(outputs.map((output) => segmentsOf(output).join('/')))
  const hasWhole = all.delete('')
  const parentOf = (path: string): string => path.slice(0, Math.max(0, path.lastIndexOf('/')))
  const isInside = (parent: string): boolean =>
    parent !== '' && (all.has(parent) || isInside(parentOf(parent)))
  const places = [...Map.groupBy([...all].toSorted(), parentOf)].map(([parent, paths]): Place => ({
    parent,
    paths,
    isCopied: isInside(parent),
  }))
  return hasWhole ? [...places, { parent: '', paths: [''], isCopied: true }] : places
}

/**
 * What the action starts with (action-script.ts). `outputs` are paths below `directory`; those in `made` are
 * directories from the beginning.
 */
export async function workingTree(
  roots: InputRoots,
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
  const working = segmentsOf(directory)
  for (const path of ['', ...made])
    addPlace(places, [...working, ...segmentsOf(path)]).set('', new Map())
  for (const output of outputs) addPlace(places, [...working, ...segmentsOf(output)])
  const empty = await roots.put([])
  const kept = placesOf(outputs).map((_, at): TreeEntry => ({ name: String(at), entry: empty }))
  return roots.put([
    { name: 'out', entry: await roots.put(kept) },
    { name: 'work', entry: await layOut(roots, inputs, places) },
  ])
}

function addPlace(places: Places, segments: readonly string[]): Places {
  let place = places
  for (const segment of segments) {
    const next = place.get(segment) ?? new Map()
    place.set(segment, next)
    place = next
  }
  return place
}

async function layOut(
  roots: InputRoots,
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
