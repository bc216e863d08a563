/**
 * An upload has a second entry in the index of objects, with the signatures, deriver and content address of its narinfo.
 * The entry under the path itself cannot hold them: it is the root's decision, and for a derivation it names
 * the build log.
 */
import { MeshError } from '../../base/errors.ts'
import { supplyAdviceFor } from '../../nix/paths/supply-advice.ts'
import { encodeNix32 } from '../../nix/encoding/nix32.ts'
import type { NarInfo } from '../../nix/caches/narinfo.ts'
import { sha256, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import {
  UPLOAD_SIGNATURES_MAX,
  UploadedNarinfoFields,
} from '../../wire/jobs/nix-object-messages.ts'
import type { Member, PathOrigin } from '../../wire/jobs/path-decisions.ts'
import type { IndexedObject } from './object-index.ts'

/** Returns the index key of a store path's upload metadata, given the path's hash. */
export const uploadRecordKeyOf = (hash: string): string =>
  encodeNix32(Buffer.from(sha256(`upload ${hash}`), 'hex').subarray(0, 20))

/** An uploaded file has such an entry too, so that its URL ends with its path. This stands for the hash of a path there. */
export const hashOfArchive = (archive: Digest): string => uploadRecordKeyOf(`archive ${archive}`)

/** Returns the index entry of an upload. `closure` contains only that object, so its digest identifies the content. */
export const toUploadRecord = (
  hash: string,
  { digest, size }: BlobRef,
  upload: UploadedNarinfoFields,
  origin?: PathOrigin,
): IndexedObject => ({
  path: `/nix/store/${uploadRecordKeyOf(hash)}-upload`,
  closure: { digest, size },
  upload,
  ...(origin && { origin }),
})

/** Extracts an upload's narinfo fields, omitting malformed ones, for which Nix would refuse the whole narinfo. */
export function uploadInfoOf(
  info: Pick<NarInfo, 'signatures' | 'deriver' | 'contentAddress'>,
): UploadedNarinfoFields {
  const { shape } = UploadedNarinfoFields
  const deriver = shape.deriver.safeParse(info.deriver).data
  const contentAddress = shape.contentAddress.safeParse(info.contentAddress).data
  const signatures = info.signatures.filter(
    (one) => shape.signatures.element.safeParse(one).success,
  )
  return {
    signatures: signatures.slice(0, UPLOAD_SIGNATURES_MAX),
    ...(deriver && { deriver }),
    ...(contentAddress && { contentAddress }),
  }
}

/** Half of a path's places for signatures are kept for members who may supply. */
export const signaturesMaxFor = ({ maySupply }: Pick<Member, 'maySupply'>): number =>
  maySupply ? UPLOAD_SIGNATURES_MAX : UPLOAD_SIGNATURES_MAX / 2

/** A later upload of a path adds signatures, and changes nothing else. Throws MESH0211 if they do not all fit. */
export function mergeUploadSignatures(
  path: string,
  {
    first,
    later,
  }: { readonly first: UploadedNarinfoFields | undefined; readonly later: UploadedNarinfoFields },
  by: Member,
): UploadedNarinfoFields {
  const known = new Set(first?.signatures)
  const signatures = [...known.union(new Set(later.signatures))]
  if (signatures.length > Math.max(known.size, signaturesMaxFor(by)))
    throw new MeshError(
      'MESH0211',
      `${path} would have ${signatures.length} signatures, and the limit for ${by.user} is ${signaturesMaxFor(by)}`,
      { hints: [by.maySupply ? `to remove them: mesh drop ${path}` : supplyAdviceFor(by.user)] },
    )
  return { ...first, signatures }
}
