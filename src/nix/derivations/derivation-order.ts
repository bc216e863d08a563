/** Walks a graph of `.drv` files in dependency order. */
import { MeshError } from '../../base/errors.ts'
import type { DerivationHashes } from './derivation-hash.ts'
import type { NixDerivation } from './derivation-text.ts'

export interface DrvFile {
  readonly text: string
  readonly derivation: NixDerivation
}

/**
 * Yields the dependencies of a derivation and then the derivation, skipping those in `hashes`. Adds each to `hashes`,
 * which verifies its paths. Throws MESH0203 or MESH0204.
 */
export function* inDependencyOrder(
  wanted: string,
  read: (path: string) => DrvFile,
  hashes: DerivationHashes,
): Generator<readonly [path: string, derivation: NixDerivation]> {
  if (hashes.has(wanted)) return
  // Use an explicit stack, because dependency chains can be a thousand levels deep.
  const stack = [{ ...read(wanted), path: wanted, seen: 0 }]
  const opening = new Set([wanted])
  for (let top = stack.at(-1); top !== undefined; top = stack.at(-1)) {
    const [input] = top.derivation.inputDerivations[top.seen] ?? []
    if (input === undefined) {
      hashes.add(top.path, top.derivation, top.text)
      opening.delete(top.path)
      stack.pop()
      yield [top.path, top.derivation]
      continue
    }
    top.seen += 1
    if (hashes.has(input)) continue
    if (opening.has(input)) throw new MeshError('MESH0204', `${input} is made from itself`)
    opening.add(input)
    stack.push({ ...read(input), path: input, seen: 0 })
  }
}
