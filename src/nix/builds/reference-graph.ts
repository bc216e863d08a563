/** The closures that `exportReferencesGraph` gives to a builder, as Nix writes them. */
import { MeshError } from '../../base/errors.ts'
import { closureOf, type Closure, type NixObject } from '../archives/closure.ts'
import { closureSizesOf } from '../archives/closure-sizes.ts'
import { contentAddressOf } from '../paths/content-address.ts'
import { nixHash } from '../caches/narinfo.ts'

export interface ReferenceGraphInputs {
  /** All objects that the builder sees. */
  readonly inputs: Closure
  /** Output paths of each `.drv` file among `inputs`. */
  readonly outputsOf?: ReadonlyMap<string, readonly string[]> | undefined
}

/** Formats the closure of `root`, one field per line: path, empty deriver, reference count, references. */
export const graphText = (source: ReferenceGraphInputs, root: string): string =>
  objectsOf(source, [root])
    .map(({ path, references }) => `${[path, '', references.length, ...references].join('\n')}\n`)
    .join('')

export function graphJson(source: ReferenceGraphInputs, roots: readonly string[]): unknown[] {
  const objects = objectsOf(source, roots)
  const closureSizes = closureSizesOf(objects)
  return objects.map((object) => {
    const { path, nar, references } = object
    const ca = contentAddressOf(object)
    return {
      ...(ca === undefined ? {} : { ca }),
      closureSize: closureSizes.get(path),
      narHash: `sha256:${nixHash(nar)}`,
      narSize: nar.sizeBytes,
      path,
      references,
      valid: true,
    }
  })
}

/** Returns the closure of `roots`, sorted, including the outputs of its `.drv` files. A root may be a subpath. */
function objectsOf(
  { inputs, outputsOf }: ReferenceGraphInputs,
  roots: readonly string[],
): NixObject[] {
  const named = roots.map((path) => path.split('/').slice(0, 4).join('/'))
  const foreign = named.find((path) => !inputs.has(path))
  if (foreign !== undefined)
    throw new MeshError('MESH0203', `exportReferencesGraph names "${foreign}", which is no input`)
  const outputs = [...closureOf(inputs, named).keys()].flatMap((path) => outputsOf?.get(path) ?? [])
  const unbuilt = outputs.find((path) => !inputs.has(path))
  if (unbuilt !== undefined)
    throw new MeshError(
      'MESH0203',
      `exportReferencesGraph reaches a .drv file whose output ${unbuilt} is no input`,
    )
  return [...closureOf(inputs, [...named, ...outputs]).values()].toSorted((a, b) =>
    a.path < b.path ? -1 : 1,
  )
}
