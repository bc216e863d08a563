/** Checks the outputs of a Nix or Guix build as their daemons do, and stores them as closures. */
import { createHash } from 'node:crypto'
import { lstat, readdir } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { isAttributeTrue } from '../../nix/attributes.ts'
import { closureOf, encodeClosure, type StoreObject } from '../../nix/closure.ts'
import { fixedOutput } from '../../nix/derivation-hash.ts'
import { hasBuiltinBuilder } from '../../nix/download.ts'
import { outputVariableOf } from '../../nix/mesh-derivation.ts'
import { streamNar, hashNar, type BlobStreamer } from '../../nix/nar.ts'
import { encodeNix32 } from '../../nix/nix32.ts'
import { findOutputViolation } from '../../nix/output-checks.ts'
import { ReferenceScanner, CandidateHashSet } from '../../nix/references.ts'
import { hashOf } from '../../nix/store-path.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { pipeBlob } from '../../store/read-blob.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { findSecretIn } from '../credentials/find-secret.ts'
import type { Attempt } from './attempt.ts'
import { secretVariablesOf } from './download-secrets.ts'
import { failedOutcome, type FailedOutcome } from './outcomes.ts'
import { storeOutput, type Outputs } from './results.ts'
import type { NixBuild } from './store-build.ts'

/** Stores the outputs from the attempt's `directory`. Returns a failure if one is missing or invalid. */
export async function storeNixOutputs(
  blobs: BlobStore,
  { derivation, inputs, existing, store, download }: NixBuild,
  { directory, credentials }: Attempt,
): Promise<{ readonly kind: 'stored'; readonly outputs: Outputs } | FailedOutcome> {
  const made = new Set(await readdir(join(directory, 'out')))
  const missing = derivation.outputs.filter(({ path }) => !made.has(basename(path)))
  if (missing.length > 0) {
    const names = missing.map(({ name, path }) => `$${name} (${path})`).join(', ')
    return failedOutcome('MESH0403', `the builder ended with 0 but did not create ${names}`, 1)
  }
  const leaked = await findSecretIn(
    join(directory, 'out'),
    secretVariablesOf(download, credentials),
  )
  if (leaked !== undefined)
    return failedOutcome(
      'MESH0408',
      `its output contains the secret of $${leaked}, and is not stored`,
      1,
    )
  const paths = new Map(
    [...inputs.keys(), ...derivation.outputs.map(({ path }) => path)].map((path) => [
      hashOf(basename(path)),
      path,
    ]),
  )
  const wanted = new CandidateHashSet(paths.keys())
  const pour: BlobStreamer = (ref, take) => pipeBlob(blobs, ref, take)
  const known = new Map(inputs)
  const fixed = fixedOutput(derivation)
  const isBuiltin = hasBuiltinBuilder(derivation)
  // A moved file would keep the ACLs and other attributes of a Guix builder. A builder with the host's network can also
  // pass an open file to a process that outlives it.
  const move = isBuiltin || (store === '/nix/store' && fixed === undefined)
  for (const { name, path } of derivation.outputs) {
    const stat = await lstat(join(directory, 'out', basename(path)))
    if (!isBuiltin && !stat.isSymbolicLink() && (stat.mode & 0o022) !== 0)
      return failedOutcome(
        'MESH0408',
        `${path} has the mode ${(stat.mode & 0o777).toString(8)}, but only its owner may write an output`,
        1,
      )
    const taken = await storeOutput(blobs, name, { directory, path: basename(path), move })
    if (taken.kind === 'failed') return taken
    const { entry } = taken
    const scanner = new ReferenceScanner(wanted)
    const nar = await hashNar(entry, pour, (piece) => scanner.update(piece))
    const found = isAttributeTrue(derivation, 'unsafeDiscardReferences', name)
      ? []
      : [...scanner.found]
    const references = found.flatMap((hash) => paths.get(hash) ?? []).toSorted()
    known.set(path, { path, entry, nar, references })
  }
  const object = known.get(fixed?.path ?? '')
  if (fixed !== undefined && object !== undefined) {
    // Nix's flat hash mode covers only the file's content, not its executable bit.
    if (
      !fixed.algorithm.startsWith('r:') &&
      object.entry.kind === 'file' &&
      object.entry.executable
    )
      return failedOutcome(
        'MESH0407',
        `${fixed.path} is executable, which takes a recursive hash`,
        1,
      )
    const found = await contentHash(object, fixed.algorithm, pour)
    if (found !== fixed.hash)
      return failedOutcome(
        'MESH0407',
        `${fixed.path} has the hash ${writtenHash(fixed, found)}, declared is ${writtenHash(fixed, fixed.hash)}`,
        1,
      )
  }
  const problem = findOutputViolation(derivation, known)
  if (problem !== undefined) return failedOutcome('MESH0408', problem, 1)
  // As in Nix, a valid path keeps its contents: other closures have them, and the build may not be reproducible.
  for (const [path, kept] of existing) known.set(path, kept)
  const outputs: Record<string, Entry> = {}
  for (const { name, path } of derivation.outputs) {
    const closure = encodeClosure(closureOf(known, [path]))
    for (const [ref, bytes] of closure.blobs) await blobs.put(bytes, ref)
    outputs[outputVariableOf(name)] = closure.entry
  }
  return { kind: 'stored', outputs }
}

/** Formats a hash as package definitions write it: base32 for Guix, base64 for Nix. */
function writtenHash(
  { path, algorithm }: { readonly path: string; readonly algorithm: string },
  hex: string,
): string {
  const bytes = Buffer.from(hex, 'hex')
  return path.startsWith('/gnu/')
    ? encodeNix32(bytes)
    : `${algorithm.replace(/^r:/, '')}-${bytes.toString('base64')}`
}

/** Hashes the object's NAR if `algorithm` starts with `r:`. Otherwise the object must be a file. */
async function contentHash(
  { entry, nar }: StoreObject,
  algorithm: string,
  pour: BlobStreamer,
): Promise<string> {
  const isArchive = algorithm.startsWith('r:')
  if (algorithm === 'r:sha256') return nar.sha256
  if (!isArchive && entry.kind !== 'file') return `of no file, for it is a ${entry.kind}`
  const hash = createHash(algorithm.replace('r:', ''))
  const take = async (piece: Uint8Array): Promise<void> => void hash.update(piece)
  if (isArchive || entry.kind !== 'file') await streamNar(entry, pour, take)
  else await pour(entry, take)
  return hash.digest('hex')
}
