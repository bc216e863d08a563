/** Obtains existing Nix and Guix store objects from an action's inputs or from binary caches. */
import type { Clock } from '../../base/clock.ts'
import { MeshError, messageOf } from '../../base/errors.ts'
import { closureOf, encodeClosure, type Closure } from '../../nix/archives/closure.ts'
import type { NarInfo } from '../../nix/caches/narinfo.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import type { Action } from '../../wire/jobs/action.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import { fetchNar, unpackStoredArchive } from '../inputs/fetch-nar.ts'
import type { Attempt } from './attempt.ts'
import { failedOutcome } from './outcomes.ts'
import type { SourceDownloadResult } from './source.ts'
import { withoutUrlLogins } from '../../base/credentials.ts'

interface Context {
  readonly clock: Clock
  readonly store: BlobStore
  readonly fetchBlob: (ref: BlobRef) => Promise<unknown>
}

/** Unpacks the archive that a node of the mesh has kept. Returns undefined after any fault: its cache has it too. */
async function unpackKept(
  { store, fetchBlob }: Context,
  attempt: Attempt,
  info: NarInfo,
): Promise<Entry | undefined> {
  if (info.isKept !== true || info.file === undefined) return undefined
  const { sha256: digest, sizeBytes: size } = info.file
  attempt.logLine(`unpacking the mesh's archive of ${info.path}`)
  try {
    await fetchBlob({ digest, size })
    return await unpackStoredArchive(store, { digest, compression: info.compression }, info)
  } catch (error) {
    attempt.signal.throwIfAborted()
    attempt.logLine(messageOf(error))
    return undefined
  }
}

export async function fetchNixObjects(
  context: Context,
  attempt: Attempt,
  action: Action,
  { infos, inputs }: { readonly infos: readonly NarInfo[]; readonly inputs: Closure },
): Promise<SourceDownloadResult> {
  const { clock, store } = context
  const startedMs = clock.nowMs()
  const known = new Map(inputs)
  for (const info of infos) {
    const { path, nar, references, url } = info
    if (known.has(path)) continue
    try {
      let entry = await unpackKept(context, attempt, info)
      if (entry === undefined) {
        attempt.logLine(`fetching ${withoutUrlLogins(url)}`)
        entry = await fetchNar({ clock, store }, info, attempt.signal)
        attempt.bytes.mirror += nar.sizeBytes
      }
      known.set(path, { path, entry, nar, references: references.toSorted() })
    } catch (error) {
      attempt.signal.throwIfAborted()
      attempt.logLine(messageOf(error))
      // Another node may reach the cache.
      if (error instanceof MeshError && ['MESH0502', 'MESH0504'].includes(error.code))
        return { kind: 'infrastructure', code: 'MESH0504', message: error.message }
      throw error
    }
  }
  const outputs: Record<string, Entry> = {}
  for (const [name] of action.outputs) {
    const path = action.env[name] ?? ''
    if (!known.has(path))
      return failedOutcome('MESH0403', `${path || name} is not among the inputs`, 1)
    const closure = encodeClosure(closureOf(known, [path]))
    for (const [ref, bytes] of closure.blobs) await store.put(bytes, ref)
    outputs[name] = closure.entry
  }
  const usage = { wallMs: Math.round(clock.nowMs() - startedMs), cpuMs: 0, maxRssBytes: 0 }
  return { kind: 'stored', outputs, usage }
}
