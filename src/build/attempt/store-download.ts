/** Implements the built-in download builders of Nix and Guix in the worker. */
import { createReadStream } from 'node:fs'
import { chmod, lstat, mkdir } from 'node:fs/promises'
import { basename, join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { materialize } from '../../files/materialize.ts'
import { builtinDownloadOf } from '../../nix/download.ts'
import { readNar, blobStoreSink } from '../../nix/nar-reader.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { blobReadFunctionOf } from '../../store/read-blob.ts'
import { decompressArchive } from '../../store/decompress-archive.ts'
import { isDigest } from '../../wire/core/digest.ts'
import { fetchSource } from '../inputs/builtin-fetch.ts'
import type { Attempt } from './attempt.ts'
import { failedOutcome } from './outcomes.ts'
import { sourceDownloadOutcome, type SourceDownloadResult } from './source.ts'
import type { NixBuild } from './store-build.ts'
import { storeNixOutputs } from './store-objects.ts'

const MIRRORS_BYTES_MAX = 1024 * 1024

export async function runBuiltinDownload(
  { clock, store }: { readonly clock: Clock; readonly store: BlobStore },
  attempt: Attempt,
  build: NixBuild,
): Promise<SourceDownloadResult> {
  const { directory, signal } = attempt
  const { derivation } = build
  const mirrors = await mirrorsOf(store, build)
  const download = builtinDownloadOf(derivation, mirrors)
  const [output] = derivation.outputs
  if (download === undefined || output === undefined)
    return failedOutcome('MESH0406', `the builder ${derivation.builder} is not known here`, 127)
  const startedMs = clock.nowMs()
  const source = join(directory, 'source')
  const place = join(directory, 'out', basename(output.path))
  await mkdir(join(directory, 'out'))
  const { urls, sha256 = '', isExecutable, isUnpacked } = download
  const options = {
    urls,
    mirrors: [],
    sha256: isDigest(sha256) && !isUnpacked ? sha256 : undefined,
    path: isUnpacked ? source : place,
    signal,
  }
  const end = await fetchSource({ clock }, options, (line) => attempt.logLine(line))
  if (end.kind !== 'fetched') return sourceDownloadOutcome(end)
  if (isUnpacked) {
    const archive = decompressArchive(
      createReadStream(source),
      urls[0]?.endsWith('.xz') === true ? 'xz' : 'none',
    )
    await materialize(
      blobReadFunctionOf(store),
      await readNar(archive, blobStoreSink(store)),
      place,
    )
  }
  if (isExecutable && (await lstat(place)).isFile()) await chmod(place, 0o755)
  const stored = await storeNixOutputs(store, build, directory)
  if (stored.kind !== 'stored') return stored
  const usage = { wallMs: Math.round(clock.nowMs() - startedMs), cpuMs: 0, maxRssBytes: 0 }
  return { ...stored, usage }
}

/** Reads Guix's mirror list from the input that the `mirrors` variable names. */
async function mirrorsOf(store: BlobStore, { derivation, inputs }: NixBuild): Promise<string> {
  const path = new Map(derivation.env).get('mirrors')
  const entry = inputs.get(path ?? '')?.entry
  if (entry?.kind !== 'file') return ''
  const bytes = await store.read(entry.digest, MIRRORS_BYTES_MAX)
  return Buffer.from(bytes ?? []).toString('utf8')
}
