/** The closures that `exportReferencesGraph` gives to a builder, as Nix writes them. */
import { closureOf, type Closure, type NixObject } from './closure.ts'
import { contentAddressOf } from './content-address.ts'
import { nixHash } from './narinfo.ts'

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
  return objectsOf(source, roots).map((object) => {
    const { path, nar, references } = object
    const closure = [...closureOf(source.inputs, [path]).values()]
    const ca = contentAddressOf(object)
    return {
      ...(ca === undefined ? {} : { ca }),
      closureSize: closure.reduce((sum, each) => sum + each.nar.sizeBytes, 0),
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
  const outputs = [...closureOf(inputs, named).keys()].flatMap((path) => outputsOf?.get(path) ?? [])
  return [...closureOf(inputs, [...named, ...outputs]).values()].toSorted((a, b) =>
    a.path < b.path ? -1 : 1,
  )
}
