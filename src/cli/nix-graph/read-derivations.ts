/** Reads local Nix or Guix `.drv` files in dependency order. */
import { closeSync, openSync, readFileSync, readSync, realpathSync, statSync } from 'node:fs'
import { hasCode, MeshError } from '../../base/errors.ts'
import { METADATA_FILE_BYTES_MAX } from '../../nix/archives/closure.ts'
import { DerivationHashes, derivationPath } from '../../nix/derivations/derivation-hash.ts'
import { inDependencyOrder, type DrvFile } from '../../nix/derivations/derivation-order.ts'
import { parseDerivation, type NixDerivation } from '../../nix/derivations/derivation-text.ts'
import { nameOf, parseNixPath, NIX_STORE_DIRECTORIES } from '../../nix/encoding/store-path.ts'
import type { OnRefused } from '../../nix/graphs/derivation-graph.ts'

export interface DrvFileLocation {
  /** Local prefix of store paths; usually empty. */
  readonly root: string
  /** The store path, such as `/nix/store/HASH-NAME.drv`. */
  readonly path: string
  /** The file's actual path, if it is a copy outside the store. */
  readonly copy?: string
}

/** Resolves a `.drv` file to its store path. Throws MESH0205 if the file does not exist. */
export function findDerivation(file: string): DrvFileLocation {
  const real = existing(file, () => realpathSync(file))
  for (const nixStore of NIX_STORE_DIRECTORIES) {
    const at = real.lastIndexOf(`${nixStore}/`)
    if (at !== -1 && parseNixPath(real.slice(at)) !== undefined)
      return { root: real.slice(0, at), path: real.slice(at) }
  }
  const text = readDrvFile(real)
  const derivation = parseDerivation(text, file)
  return { root: '', path: pathOfCopy(derivation, text), copy: real }
}

/** Computes the store path of a copied `.drv` file, recovering its original name from its outputs. */
function pathOfCopy(derivation: NixDerivation, text: string): string {
  const [output] = derivation.outputs
  const { nixStore, base } = parseNixPath(output?.path ?? '') ?? {}
  if (output === undefined || nixStore === undefined || base === undefined)
    throw new MeshError('MESH0203', 'the derivation has no output in /nix/store or /gnu/store')
  const name = output.name === 'out' ? nameOf(base) : nameOf(base).slice(0, -output.name.length - 1)
  return derivationPath(nixStore, `${name}.drv`, derivation, text)
}

/** Nearly all `.drv` files fit into this buffer, and so need no `stat`. */
const head = Buffer.allocUnsafeSlow(64 * 1024)

/** Reads a `.drv` file. Throws MESH0211 if it is too large. */
export function readDrvFile(path: string): string {
  const fd = openSync(path, 'r')
  try {
    const count = readSync(fd, head)
    if (count < head.length) return head.toString('latin1', 0, count)
  } finally {
    closeSync(fd)
  }
  const { size } = statSync(path)
  if (size <= METADATA_FILE_BYTES_MAX) return readFileSync(path, 'latin1')
  throw new MeshError(
    'MESH0211',
    `the derivation has ${size} bytes, the limit is ${METADATA_FILE_BYTES_MAX}`,
    { where: path },
  )
}

function existing<T>(file: string, read: () => T): T {
  try {
    return read()
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ENOTDIR')) throw error
    throw new MeshError('MESH0205', `${file} does not exist`, { where: file, cause: error })
  }
}

/**
 * Yields the derivations and their dependencies, each once, and verifies their paths against their contents. Throws
 * MESH0201, MESH0203, MESH0204 or MESH0205.
 */
export function* readDerivations(
  files: readonly DrvFileLocation[],
  onRefused?: OnRefused,
): Generator<readonly [path: string, derivation: NixDerivation]> {
  const hashes = new DerivationHashes()
  for (const { root, path: wanted, copy } of files) {
    const read = (path: string): DrvFile => {
      const file = (path === wanted ? copy : undefined) ?? root + path
      const text = existing(file, () => readDrvFile(file))
      return { text, derivation: parseDerivation(text, file) }
    }
    try {
      yield* inDependencyOrder(wanted, read, hashes)
    } catch (error) {
      if (onRefused === undefined) throw error
      onRefused(wanted, error)
    }
  }
}
