/** Derivations of Nix or Guix as they lie on this machine, each after all that it is made from. */
import { readFileSync, realpathSync, statSync } from 'node:fs'
import { hasCode, MeshError } from '../../base/errors.ts'
import { TEXT_BYTES_MAX } from '../../nix/closure.ts'
import { DerivationHashes, derivationPath } from '../../nix/derivation-hash.ts'
import { parseDerivation, type StoreDerivation } from '../../nix/derivation-text.ts'
import { nameOf, parseStorePath, STORES } from '../../nix/store-path.ts'

export interface StoreFile {
  /** What stands before the paths of the store on this machine: mostly nothing. */
  readonly root: string
  /** `/nix/store/HASH-NAME.drv`. */
  readonly path: string
  /** Where it is, if not there. */
  readonly copy?: string
}

/** The derivation that a person means by a file. Throws MESH0205 where there is none. */
export function findDerivation(file: string): StoreFile {
  const real = existing(file, () => realpathSync(file))
  for (const store of STORES) {
    const at = real.lastIndexOf(`${store}/`)
    if (at !== -1 && parseStorePath(real.slice(at)) !== undefined)
      return { root: real.slice(0, at), path: real.slice(at) }
  }
  const text = readText(real)
  const derivation = parseDerivation(text, file)
  return { root: '', path: pathOfCopy(derivation, text), copy: real }
}

/** Its outputs tell the name that it had, whatever its file is called now. */
function pathOfCopy(derivation: StoreDerivation, text: string): string {
  const [output] = derivation.outputs
  const { store, base } = parseStorePath(output?.path ?? '') ?? {}
  if (output === undefined || store === undefined || base === undefined)
    throw new MeshError('MESH0203', 'the derivation has no output in /nix/store or /gnu/store')
  const name = output.name === 'out' ? nameOf(base) : nameOf(base).slice(0, -output.name.length - 1)
  return derivationPath(store, `${name}.drv`, derivation, text)
}

/** The text of a derivation. Throws MESH0211. */
export function readText(path: string): string {
  const { size } = statSync(path)
  if (size <= TEXT_BYTES_MAX) return readFileSync(path, 'latin1')
  throw new MeshError(
    'MESH0211',
    `the derivation has ${size} bytes, the limit is ${TEXT_BYTES_MAX}`,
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

interface Opened {
  readonly path: string
  readonly text: string
  readonly derivation: StoreDerivation
  /** Inputs that were looked at. */
  seen: number
}

/**
 * All that the files are made from, and they themselves, each once. Whatever does not follow from its text is refused:
 * throws MESH0201, MESH0203, MESH0204, MESH0205.
 */
export function* readDerivations(
  files: readonly StoreFile[],
): Generator<readonly [path: string, derivation: StoreDerivation]> {
  const hashes = new DerivationHashes()
  const known = new Set<string>()
  const open = (path: string, at: string): Opened => {
    const text = existing(at, () => readText(at))
    return { path, text, derivation: parseDerivation(text, at), seen: 0 }
  }
  for (const { root, path: wanted, copy } of files) {
    if (known.has(wanted)) continue
    // Not recursive: some are made in a thousand steps.
    const stack = [open(wanted, copy ?? root + wanted)]
    const opening = new Set([wanted])
    for (let top = stack.at(-1); top !== undefined; top = stack.at(-1)) {
      const [input] = top.derivation.inputDerivations[top.seen] ?? []
      if (input === undefined) {
        hashes.add(top.path, top.derivation, top.text)
        known.add(top.path)
        opening.delete(top.path)
        stack.pop()
        yield [top.path, top.derivation]
        continue
      }
      top.seen += 1
      if (known.has(input)) continue
      if (opening.has(input)) throw new MeshError('MESH0204', `${input} is made from itself`)
      opening.add(input)
      stack.push(open(input, root + input))
    }
  }
}
