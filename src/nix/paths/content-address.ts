/** Proves from its path that a store object is addressed by its content. */
import type { NixObject } from '../archives/closure.ts'
import { nixHash } from '../caches/narinfo.ts'
import { encodeNix32 } from '../encoding/nix32.ts'
import {
  fixedOutputPath,
  nameOf,
  parseNixPath,
  sourceNixPath,
  textFileNixPath,
} from '../encoding/store-path.ts'

/**
 * Infers the object's content address, which closures do not record, by trying each sha256 scheme. The path then fixes
 * the files and the references, if the hash of the NAR is true.
 */
export function contentAddressOf({ path, entry, nar, references }: NixObject): string | undefined {
  const { nixStore = '/nix/store', base = '' } = parseNixPath(path) ?? {}
  const name = nameOf(base)
  if (sourceNixPath(nixStore, name, { sha256: nar.sha256, references }) === path)
    return `fixed:r:sha256:${nixHash(nar)}`
  if (entry.kind !== 'file' || entry.executable) return undefined
  const hash = encodeNix32(Buffer.from(entry.digest, 'hex'))
  if (textFileNixPath(nixStore, name, { sha256: entry.digest, references }) === path)
    return `text:sha256:${hash}`
  const isFlat =
    references.length === 0 &&
    fixedOutputPath(nixStore, name, { algorithm: 'sha256', hex: entry.digest }) === path
  return isFlat ? `fixed:sha256:${hash}` : undefined
}

export const isAddressed = (object: NixObject): boolean => contentAddressOf(object) !== undefined
