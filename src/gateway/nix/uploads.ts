/** Handles uploads to the binary cache (`nix copy --to http://…/nix`): first an archive named by its hash, then its narinfo. */
import { Readable } from 'node:stream'
import { finished } from 'node:stream/promises'
import { MeshError } from '../../base/errors.ts'
import { readVerifiedNar } from '../../nix/archives/nar-reader.ts'
import { readNarInfoText, parseNarInfo } from '../../nix/caches/narinfo.ts'
import { decodeNix32 } from '../../nix/encoding/nix32.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'
import type { BlobStore } from '../../store/blob-store.ts'
import { blobReadFunctionOf } from '../../store/read-blob.ts'
import { decompressArchive } from '../../nix/archives/decompress-archive.ts'
import { isDigest, type Digest } from '../../wire/core/digest.ts'
import type { NixObjects, UploadedObject } from './nix-objects.ts'
import { UPLOAD_SIGNATURES_MAX } from '../../wire/jobs/nix-object-messages.ts'
import { uploadInfoOf } from './upload-records.ts'

/** The digest of the file that a name such as `nar/….nar.xz` stands for. */
export function archiveDigestOf(name: string): Digest | undefined {
  const [, hash = ''] = /^nar\/([0-9a-z]{52})\.nar(?:\.[a-z0-9]+)?$/.exec(name) ?? []
  const digest = Buffer.from(decodeNix32(hash, 32) ?? []).toString('hex')
  return isDigest(digest) ? digest : undefined
}

/** Handles one uploaded file. Returns the object for a narinfo. Throws MESH0210, MESH0501 or MESH0502. */
export async function receiveNixUpload(
  { store, objects }: { readonly store: BlobStore; readonly objects: NixObjects },
  {
    name,
    body,
    sizeBytes,
  }: { readonly name: string; readonly body: Readable; readonly sizeBytes?: number | undefined },
  signal: AbortSignal,
): Promise<UploadedObject | undefined> {
  const archive = archiveDigestOf(name)
  if (archive !== undefined) {
    // With its size, an archive that can never fit is refused before it evicts anything.
    const expected = sizeBytes === undefined ? undefined : { digest: archive, size: sizeBytes }
    const { digest } = await store.put(body, expected)
    // The store does not read a blob that it has, but Nix expects its upload to be taken.
    await finished(body.resume())
    if (digest === archive) return undefined
    throw new MeshError('MESH0502', `${name} has the sha256 ${digest}`)
  }
  const [, hash] = /^([0-9a-z]{32})\.(?:narinfo|ls)$/.exec(name) ?? []
  if (hash === undefined)
    throw new MeshError('MESH0210', `${name} is neither an archive nor a narinfo`)
  const text = await readNarInfoText(body)
  // Ignore uploaded listings; this cache generates its own.
  if (name.endsWith('.ls')) return undefined
  const info = parseNarInfo(text)
  if (info === undefined || hashPartOfPath(info.path) !== hash)
    throw new MeshError('MESH0210', `${name} does not describe the object in its name`)
  if (info.signatures.length > UPLOAD_SIGNATURES_MAX)
    throw new MeshError(
      'MESH0211',
      `${name} has ${info.signatures.length} signatures, and the limit is ${UPLOAD_SIGNATURES_MAX}`,
    )
  const { path, url, compression, nar, references } = info
  const file = archiveDigestOf(url)
  const described = { path, nar, references: references.toSorted(), upload: uploadInfoOf(info) }
  // `nix store sign` sends back the narinfo that it was served, with one more signature.
  if (file === undefined) await objects.unpackKept([path])
  const served = file === undefined ? await objects.findWhole(hash, signal) : undefined
  if (served?.nar.sha256 === nar.sha256)
    return { ...described, nar: served.nar, entry: served.entry }
  const size = file && (await objects.obtainArchive(file, signal))
  if (file === undefined || size === undefined)
    throw new MeshError('MESH0501', `${name} needs ${url}, which was not uploaded before it`)
  const packed = Readable.from(blobReadFunctionOf(store)({ digest: file, size }), {
    objectMode: false,
  })
  const entry = await readVerifiedNar(decompressArchive(packed, compression), store, {
    nar,
    where: url,
  })
  return { ...described, entry, upload: { ...described.upload, archive: file } }
}
