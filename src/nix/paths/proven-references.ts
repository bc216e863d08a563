/**
 * Proves the references of a store object by its path. The path of a text file, of an added tree and of a fixed output is a
 * hash of its content and of its references, so the set that reproduces the path is the one that a store registers.
 */
import { createHash, getHashes } from 'node:crypto'
import type { Entry } from '../../wire/core/tree.ts'
import type { NixObject } from '../archives/closure.ts'
import { isAddressed } from './content-address.ts'
import {
  streamNar,
  type BlobStreamer,
  type ChunkConsumer,
  type NarHashAndSize,
} from '../archives/nar.ts'
import { HASH_CHARS } from '../../formats/nix-references.ts'
import {
  fixedOutputPath,
  hashOf,
  nameOf,
  parseNixPath,
  sourceNixPath,
  textFileNixPath,
} from '../encoding/store-path.ts'

/** The references of all sets that are tried for one object, which is enough for each subset of 15 candidates. */
const TRIED_REFERENCES_MAX = 2 ** 19

/** The hashes of fixed outputs, with their names in OpenSSL. Only Guix has the last three. */
const ALGORITHMS = Object.entries({
  sha256: 'sha256',
  sha512: 'sha512',
  sha1: 'sha1',
  md5: 'md5',
  'sha3-256': 'sha3-256',
  'sha3-512': 'sha3-512',
  'blake2s-256': 'blake2s256',
})

export interface UnregisteredObject {
  readonly path: string
  readonly entry: Entry
  readonly nar: NarHashAndSize
  readonly pour: BlobStreamer
  /** Returns the paths that may be references, which can include the object's own. */
  readonly candidates: () => Promise<readonly string[]>
}

type Stream = (take: ChunkConsumer) => Promise<void>

/** Returns undefined for an output of a build, for changed content, and if the references are not found among the candidates. */
export async function provenReferences(object: UnregisteredObject): Promise<string[] | undefined> {
  const { path, entry, nar, pour } = object
  const { nixStore, base } = parseNixPath(path) ?? {}
  if (nixStore === undefined || base === undefined) return undefined
  const name = nameOf(base)
  const archive: Stream = (take) => streamNar(entry, pour, take)
  const plain = entry.kind === 'file' && !entry.executable ? entry : undefined
  const fits = (references: readonly string[]): boolean =>
    path === sourceNixPath(nixStore, name, { sha256: nar.sha256, references }) ||
    (plain !== undefined &&
      path === textFileNixPath(nixStore, name, { sha256: plain.digest, references }))
  const isFixed = async (prefix: string, stream: Stream): Promise<boolean> =>
    (await digestsOf(stream)).some(
      ([algorithm, hex]) =>
        path === fixedOutputPath(nixStore, name, { algorithm: prefix + algorithm, hex }),
    )

  if (fits([]) || (plain && (await isFixed('', (take) => pour(plain, take))))) return []
  const candidates = await object.candidates()
  const others = candidates.filter((other) => other !== path)
  const moduloSelf = candidates.includes(path) ? await hashesModulo(hashOf(base), archive) : []
  for (const references of subsetsOf(others)) {
    if (fits(references)) return references
    for (const sha256 of moduloSelf)
      if (path === sourceNixPath(nixStore, name, { sha256, references, hasSelf: true }))
        return [...references, path]
  }
  return (await isFixed('r:', archive)) ? [] : undefined
}

/** Whether the path is a hash of exactly this content and these references, with any algorithm. */
export async function provesOwnPath(object: NixObject, pour: BlobStreamer): Promise<boolean> {
  const { path, entry, references } = object
  if (isAddressed(object)) return true
  if (references.length === 0)
    return (await provenReferences({ ...object, pour, candidates: async () => [] })) !== undefined
  const { nixStore, base } = parseNixPath(path) ?? {}
  if (nixStore === undefined || base === undefined || !references.includes(path)) return false
  const others = references.filter((other) => other !== path)
  const hashes = await hashesModulo(hashOf(base), (take) => streamNar(entry, pour, take))
  return hashes.some(
    (sha256) =>
      path === sourceNixPath(nixStore, nameOf(base), { sha256, references: others, hasSelf: true }),
  )
}

async function digestsOf(stream: Stream): Promise<(readonly [algorithm: string, hex: string])[]> {
  const hashers = ALGORITHMS.filter(([, own]) => getHashes().includes(own)).map(
    ([algorithm, own]) => ({ algorithm, hasher: createHash(own) }),
  )
  await stream(async (piece) => {
    for (const { hasher } of hashers) hasher.update(piece)
  })
  return hashers.map(({ algorithm, hasher }) => [algorithm, hasher.digest('hex')])
}

/** Hashes an archive with zeros in place of `own`. Some versions of Nix append the offsets of these, so there are two results. */
async function hashesModulo(own: string, archive: Stream): Promise<string[]> {
  const hasher = createHash('sha256')
  let offsets = ''
  let hashedBytes = 0
  let rest = Buffer.alloc(0)
  await archive(async (piece) => {
    const bytes = Buffer.concat([rest, piece])
    for (let at = bytes.indexOf(own); at !== -1; at = bytes.indexOf(own, at)) {
      bytes.fill(0, at, at + HASH_CHARS)
      offsets += `|${hashedBytes + at}`
    }
    const end = Math.max(0, bytes.length - HASH_CHARS + 1)
    hasher.update(bytes.subarray(0, end))
    hashedBytes += end
    rest = bytes.subarray(end)
  })
  hasher.update(rest)
  return [hasher.copy().digest('hex'), hasher.update(offsets).digest('hex')]
}

/** Yields the smallest and the largest subsets first, since most objects refer to all that they name, or to none of it. */
function* subsetsOf(all: readonly string[]): Generator<string[]> {
  let budget = TRIED_REFERENCES_MAX
  for (let size = 0; size <= all.length / 2; size++)
    for (const some of combinations(all, size, 0)) {
      yield some
      yield all.filter((one) => !some.includes(one))
      budget -= all.length
      if (budget <= 0) return
    }
}

function* combinations(all: readonly string[], size: number, from: number): Generator<string[]> {
  if (size === 0) yield []
  else
    for (let at = from; at <= all.length - size; at++)
      for (const rest of combinations(all, size - 1, at + 1)) yield [all[at] ?? '', ...rest]
}
