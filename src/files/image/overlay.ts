/** Applies image layers as specified by "Applying Changesets" in the OCI image spec (layer.md). */
import type { Entry } from '../../wire/core/tree.ts'
import type { Folder } from '../folder.ts'

/** Maximum number of symlinks per lookup, as in Linux. */
const LINKS_MAX = 40
const WHITEOUT = '.wh.'
const OPAQUE = '.wh..wh..opq'

/** Applies `upper` to `lower`. `.wh.NAME` deletes NAME; the opaque marker hides a directory's lower contents. */
export function applyImageLayer(lower: Folder, upper: Folder): Folder {
  const merged: Folder = upper.has(OPAQUE) ? new Map() : new Map(lower)
  for (const name of upper.keys())
    if (name.startsWith(WHITEOUT)) merged.delete(name.slice(WHITEOUT.length))
  for (const [name, entry] of upper) {
    if (name.startsWith(WHITEOUT)) continue
    const under = merged.get(name)
    const folder = under instanceof Map ? under : new Map()
    merged.set(name, entry instanceof Map ? applyImageLayer(folder, entry) : entry)
  }
  return merged
}

/** One directory in the layer that is being read, and in the layers below it. */
interface Level {
  readonly upper: Folder | undefined
  readonly lower: Folder | undefined
}

/**
 * Resolves symlinks in a layer path's parent directories within the image, as containerd does: `lib/a` becomes
 * `usr/lib/a` unless the layer replaced the link. A path through a file or symlink loop is unchanged.
 */
export function resolveLayerPath(path: readonly string[], top: Level): readonly string[] {
  const rest = path.slice(0, -1).toReversed()
  const walked: (Level & { readonly name: string })[] = []
  let linkCount = 0
  for (let name = rest.pop(); name !== undefined; name = rest.pop()) {
    if (name === '..') walked.pop()
    if (name === '..' || name === '.' || name === '') continue
    const { upper, lower } = walked.at(-1) ?? top
    const isHidden = upper !== undefined && (upper.has(OPAQUE) || upper.has(WHITEOUT + name))
    const [over, under] = [upper?.get(name), isHidden ? undefined : lower?.get(name)]
    const found = over ?? under
    if (found === undefined || found instanceof Map) {
      walked.push({ name, upper: folderOf(over), lower: folderOf(under) })
      continue
    }
    if (found.kind !== 'symlink' || ++linkCount > LINKS_MAX) return path
    if (found.target.startsWith('/')) walked.length = 0
    rest.push(...found.target.split('/').toReversed())
  }
  return [...walked.map(({ name }) => name), ...path.slice(-1)]
}

const folderOf = (entry: Entry | Folder | undefined): Folder | undefined =>
  entry instanceof Map ? entry : undefined
