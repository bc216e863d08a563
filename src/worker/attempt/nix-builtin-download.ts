/** Implements the built-in download builders of Nix and Guix in the worker. */
import { createReadStream } from 'node:fs'
import { chmod, lstat, mkdir } from 'node:fs/promises'
import { basename, join } from 'node:path'
import type { Clock } from '../../base/clock.ts'
import { hasCode, messageOf } from '../../base/errors.ts'
import { MissingDecompressorError } from '../../formats/decompress.ts'
import { materialize } from '../../files/materialize.ts'
import { builtinDownloadOf } from '../../nix/derivations/download.ts'
import { readNar } from '../../nix/archives/nar-reader.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { blobReadFunctionOf } from '../../store/read-blob.ts'
import { decompressArchive } from '../../nix/archives/decompress-archive.ts'
import { isDigest } from '../../wire/core/digest.ts'
import { fetchSource } from '../inputs/builtin-fetch.ts'
import type { Attempt } from './attempt.ts'
import type { BuildSpec } from '../executor/executor.ts'
import { loginsOf } from './download-secrets.ts'
import { failedOutcome } from './outcomes.ts'
import { sourceDownloadOutcome, type SourceDownloadResult } from './source.ts'
import type { NixBuild } from './nix-build.ts'
import { storeNixOutputs } from './nix-outputs.ts'

const MIRRORS_BYTES_MAX = 1024 * 1024

interface Deps {
  readonly clock: Clock
  readonly store: BlobStore
  readonly fetchCredentials: () => Promise<BuildSpec['credentials']>
}

export async function runBuiltinDownload(
  deps: Deps,
  attempt: Attempt,
  build: NixBuild,
): Promise<SourceDownloadResult> {
  const { clock, store } = deps
  const { directory } = attempt
  const { derivation, checkout } = build
  const startedMs = clock.nowMs()
  const place = join(directory, 'out', basename(derivation.outputs[0]?.path ?? ''))
  await mkdir(join(directory, 'out'))
  if (checkout === undefined) {
    const failure = await downloadTo(deps, attempt, build, place)
    if (failure !== undefined) return failure
  } else await materialize(blobReadFunctionOf(store), checkout, place)
  const stored = await storeNixOutputs(store, build, attempt)
  if (stored.kind !== 'stored') return stored
  const usage = { wallMs: Math.round(clock.nowMs() - startedMs), cpuMs: 0, maxRssBytes: 0 }
  return { ...stored, usage }
}

/** Downloads the derivation's output to `place`. Returns the failure, if any. */
async function downloadTo(
  { clock, store, fetchCredentials }: Deps,
  attempt: Attempt,
  build: NixBuild,
  place: string,
): Promise<SourceDownloadResult | undefined> {
  const { directory, signal } = attempt
  const { derivation } = build
  const download = builtinDownloadOf(
    derivation,
    await mirrorsOf(store, build),
    build.download.mirrorUrls,
  )
  if (download === undefined)
    return failedOutcome('MESH0406', `the builder ${derivation.builder} is not known here`, 127)
  const source = join(directory, 'source')
  const { urls, sha256 = '', isExecutable, isUnpacked } = download
  const options = {
    urls,
    mirrors: [],
    logins: loginsOf(build.download, await fetchCredentials()),
    sha256: isDigest(sha256) && !isUnpacked ? sha256 : undefined,
    path: isUnpacked ? source : place,
    signal,
  }
  const end = await fetchSource({ clock }, options, (line) => attempt.logLine(line))
  if (end.kind !== 'fetched') return sourceDownloadOutcome(end)
  if (isUnpacked) {
    const archive = decompressArchive(
      createReadStream(source),
      urls.at(-1)?.endsWith('.xz') === true ? 'xz' : 'none',
    )
    try {
      await materialize(blobReadFunctionOf(store), await readNar(archive, store), place)
    } catch (error) {
      const isMalformed = hasCode(error, 'MESH0210', 'MESH0504')
      if (!isMalformed || error instanceof MissingDecompressorError) throw error
      return failedOutcome('MESH0407', `the download cannot be unpacked: ${messageOf(error)}`, 1)
    }
  }
  if (isExecutable && (await lstat(place)).isFile()) await chmod(place, 0o755)
  return undefined
}

/** Reads Guix's mirror list from the input that the `mirrors` variable names. */
async function mirrorsOf(store: BlobStore, { derivation, inputs }: NixBuild): Promise<string> {
  const path = new Map(derivation.env).get('mirrors')
  const entry = inputs.get(path ?? '')?.entry
  if (entry?.kind !== 'file') return ''
  const bytes = await store.read(entry.digest, MIRRORS_BYTES_MAX)
  return Buffer.from(bytes ?? []).toString('utf8')
}
