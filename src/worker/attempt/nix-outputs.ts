/** Checks the outputs of a Nix or Guix build as their daemons do, and stores them as closures. */
import { lstat, readdir } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import type { ImportedNixObject } from '../../files/threads/write-jobs.ts'
import { searchableSecrets, type NarScan, type NarScanRequest } from '../../formats/nar-scanner.ts'
import { isAttributeTrue } from '../../nix/derivations/attributes.ts'
import { closureOf, encodeClosure } from '../../nix/archives/closure.ts'
import { fixedOutput } from '../../nix/derivations/derivation-hash.ts'
import { hasBuiltinBuilder } from '../../nix/derivations/download.ts'
import { outputVariableOf } from '../../nix/derivations/job-names.ts'
import { encodeNix32 } from '../../nix/encoding/nix32.ts'
import { findOutputViolation } from '../../nix/builds/output-checks.ts'
import { hashOf } from '../../nix/encoding/store-path.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Entry } from '../../wire/core/tree.ts'
import type { Attempt } from './attempt.ts'
import { secretVariablesOf } from './download-secrets.ts'
import { failedOutcome, type FailedOutcome } from './outcomes.ts'
import { refusedOutput, type Outputs } from './results.ts'
import type { NixBuild } from './nix-build.ts'

/** Stores the outputs from the attempt's `directory`. Returns a failure if one is missing or invalid. */
export async function storeNixOutputs(
  blobs: BlobStore,
  { derivation, inputs, existing, nixStore, download }: NixBuild,
  { directory, credentials }: Attempt,
): Promise<{ readonly kind: 'stored'; readonly outputs: Outputs } | FailedOutcome> {
  const made = new Set(await readdir(join(directory, 'out')))
  const missing = derivation.outputs.filter(({ path }) => !made.has(basename(path)))
  if (missing.length > 0) {
    const names = missing.map(({ name, path }) => `$${name} (${path})`).join(', ')
    return failedOutcome('MESH0403', `the builder ended with 0 but did not create ${names}`, 1)
  }
  const secrets = secretVariablesOf(download, credentials)
  const paths = new Map(
    [...inputs.keys(), ...derivation.outputs.map(({ path }) => path)].map((path) => [
      hashOf(basename(path)),
      path,
    ]),
  )
  const known = new Map(inputs)
  const fixed = fixedOutput(derivation)
  const isBuiltin = hasBuiltinBuilder(derivation)
  // A moved file would keep the ACLs and other attributes of a Guix builder. A builder with the host's network can also
  // pass an open file to a process that outlives it.
  const move = isBuiltin || (nixStore === '/nix/store' && fixed === undefined)
  for (const { name, path } of derivation.outputs) {
    const stat = await lstat(join(directory, 'out', basename(path)))
    if (!isBuiltin && !stat.isSymbolicLink() && (stat.mode & 0o022) !== 0)
      return failedOutcome(
        'MESH0408',
        `${path} has the mode ${(stat.mode & 0o777).toString(8)}, but only its owner may write an output`,
        1,
      )
    const candidates = isAttributeTrue(derivation, 'unsafeDiscardReferences', name)
      ? []
      : [...paths.keys()]
    const scan = { candidates, secrets, alsoHash: fixed && otherHashOf(fixed) }
    let taken: ImportedNixObject
    try {
      taken = await blobs.putNixObject(join(directory, 'out', basename(path)), { move, scan })
    } catch (error) {
      // The message may quote a name that the search has not reached.
      const message = Buffer.from(messageOf(error))
      const [leaked] = searchableSecrets(secrets).find(([, bytes]) => message.includes(bytes)) ?? []
      if (leaked === undefined) return refusedOutput(error, name, directory)
      taken = { leaked }
    }
    if ('leaked' in taken)
      return failedOutcome(
        'MESH0408',
        `its output contains the secret of $${taken.leaked}, and is not stored`,
        1,
      )
    const mismatch = fixed && findHashMismatch(fixed, taken)
    if (mismatch !== undefined) return failedOutcome('MESH0407', mismatch, 1)
    const references = taken.references.flatMap((hash) => paths.get(hash) ?? []).toSorted()
    known.set(path, { path, entry: taken.entry, nar: taken.nar, references })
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

interface FixedOutput {
  readonly path: string
  /** The hash is that of the NAR if this starts with `r:`. Otherwise the output must be a file. */
  readonly algorithm: string
  readonly hash: string
}

/** The hash to take for a fixed output. For sha256, the NAR's hash or the file's digest is the answer already. */
function otherHashOf({ algorithm }: FixedOutput): NarScanRequest['alsoHash'] {
  const name = algorithm.replace(/^r:/, '')
  return name === 'sha256' ? undefined : { algorithm: name, isArchive: name !== algorithm }
}

function findHashMismatch(
  fixed: FixedOutput,
  { entry, nar, otherHash }: NarScan & { readonly entry: Entry },
): string | undefined {
  let found = otherHash ?? nar.sha256
  const declared = `declared is ${writtenHash(fixed, fixed.hash)}`
  if (!fixed.algorithm.startsWith('r:')) {
    if (entry.kind !== 'file')
      return `${fixed.path} is a ${entry.kind} and has no flat hash, ${declared}`
    // Nix's flat hash mode covers only the file's content, not its executable bit.
    if (entry.executable) return `${fixed.path} is executable, which takes a recursive hash`
    found = otherHash ?? entry.digest
  }
  if (found === fixed.hash) return undefined
  const [specified, got] = [writtenHash(fixed, fixed.hash), writtenHash(fixed, found)]
  if (fixed.path.startsWith('/gnu/')) return `${fixed.path} has the hash ${got}, ${declared}`
  // Scripts that update packages look for these lines of Nix.
  return `hash mismatch in ${fixed.path}:\n         specified: ${specified}\n            got:    ${got}`
}

/** Formats a hash as package definitions write it: base32 for Guix, base64 for Nix. */
function writtenHash({ path, algorithm }: FixedOutput, hex: string): string {
  const bytes = Buffer.from(hex, 'hex')
  return path.startsWith('/gnu/')
    ? encodeNix32(bytes)
    : `${algorithm.replace(/^r:/, '')}-${bytes.toString('base64')}`
}
