/** Indexes the Nix objects that clients upload to any node, unless their paths exist, and audits each upload. */
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import type { IndexedObject, ObjectIndex } from '../../../gateway/nix/object-index.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import { contentAddressOf } from '../../../nix/paths/content-address.ts'
import { refusal } from '../../../nix/paths/path-origin.ts'
import { hashPartOfPath, isDerivation } from '../../../nix/encoding/store-path.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import type { Member } from '../../../wire/jobs/path-decisions.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type {
  PathRefusal,
  UploadedNarinfoFields,
  RegisterNixObjectsRequest,
  RegisterNixObjectsResponse,
} from '../../../wire/jobs/nix-object-messages.ts'
import type { BlobTransfers } from '../../blobs/blobs.ts'
import { downloadCopier } from '../../blobs/copy-routes.ts'
import type { Replicator } from '../../blobs/replicator.ts'
import type { NixPathAuthority } from './path-authority.ts'
import type { AuditLog } from '../../trust/audit-log.ts'
import type { LocalBlobIndex } from '../blobs/local-blob-index.ts'
import { throwIfRateLimited } from '../calls/member-rate-limits.ts'
import {
  hashOfArchive,
  uploadRecordKeyOf,
  toUploadRecord,
  mergeUploadSignatures,
  signaturesMaxFor,
} from '../../../gateway/nix/upload-records.ts'

/** Upload rate limit per member. Each upload adds a line to the size-limited audit log. */
const UPLOADS = { perSecond: 10, burst: 100_000 }

interface UploadedObjectsDeps {
  readonly clock: Clock
  readonly log: Logger
  readonly audit: Pick<AuditLog, 'add'>
  readonly objects: ObjectIndex
  readonly nixObjects: Pick<NixObjects, 'read'>
  readonly pathAuthority: NixPathAuthority
  readonly locator: Pick<LocalBlobIndex, 'add'>
  readonly blobs: BlobTransfers
  readonly replicator: Replicator
  readonly self: () => PeerRecord
  readonly recordOf: (peerId: string) => PeerRecord | undefined
  readonly signal: AbortSignal
}

interface Uploader {
  readonly by: Member
  /** The peer id of the node that has received the upload. */
  readonly node: string
  readonly mayBePrivate: boolean
}

type Outcome = 'taken' | 'private' | 'discarded' | PathRefusal

/** mesh does not compute the hashes of git, or BLAKE3. */
const isCheckable = (address = ''): boolean =>
  /^(?:text|fixed(?::r)?):(?:md5|sha\d+):/.test(address)

export class UploadedNixPathIndex {
  readonly #deps: UploadedObjectsDeps
  readonly #uploads = new TokenBuckets(UPLOADS)
  /** Pending decisions, used to serialize uploads of the same path. */
  readonly #deciding = new Map<string, Promise<Outcome>>()

  constructor(deps: UploadedObjectsDeps) {
    this.#deps = deps
  }

  /** Accepts, discards or refuses each uploaded object. Throws MESH0605 if the member exceeds the rate limit. */
  async take(uploads: RegisterNixObjectsRequest, by: Member): Promise<RegisterNixObjectsResponse> {
    const { node, discarded = [], derivations = [], mayBePrivate = false } = uploads
    const objects = [...uploads.objects, ...derivations]
    const { clock, audit } = this.#deps
    const member = memberOfUser(by.user)
    for (let count = objects.length + discarded.length; count > 0; count--)
      throwIfRateLimited(
        this.#uploads.take(member, clock.nowMs()),
        `${member} uploads too many objects`,
      )
    const untaken = [...discarded]
    const refusals: PathRefusal[] = []
    const privatePaths: string[] = []
    const entry = { by: by.user, did: 'nix upload' }
    for (const object of objects) {
      const outcome = await this.#inTurn(object, { node, by, mayBePrivate })
      if (outcome === 'taken') await audit.add({ ...entry, to: object.path })
      else if (outcome === 'private') privatePaths.push(object.path)
      else if (outcome === 'discarded') untaken.push(object.path)
      else refusals.push(outcome)
    }
    for (const to of untaken)
      await audit.add({ ...entry, to, denied: 'the mesh has other contents for this path' })
    for (const { path, message } of refusals)
      await audit.add({ ...entry, to: path, denied: message })
    return {
      discarded: [...untaken, ...refusals.map(({ path }) => path)],
      ...(refusals.length > 0 && { refusals }),
      ...(privatePaths.length > 0 && { privatePaths }),
    }
  }

  async #inTurn(object: IndexedObject, from: Uploader): Promise<Outcome> {
    const hash = hashPartOfPath(object.path)
    while (this.#deciding.has(hash)) await this.#deciding.get(hash)?.catch(() => undefined)
    const deciding = this.#decide(object, from).finally(() => this.#deciding.delete(hash))
    this.#deciding.set(hash, deciding)
    return deciding
  }

  async #decide(object: IndexedObject, { node, by, mayBePrivate }: Uploader): Promise<Outcome> {
    const { objects, nixObjects, pathAuthority, signal } = this.#deps
    const { path, closure, upload } = object
    const hash = hashPartOfPath(path)
    // A `.drv` path's main index entry is its build log, so the file itself is indexed only under its upload key.
    const isFile = isDerivation(path)
    if (isFile && upload === undefined) return 'discarded'
    const [indexed] = await objects.find([hash])
    if (indexed && (indexed.upload !== undefined || isDerivation(indexed.path) !== isFile))
      return 'discarded'
    this.#deps.locator.add({ kind: 'dir', ...closure }, node)
    const before = (await pathAuthority.table.load([hash]))(hash)
    const contents = await nixObjects.read(closure, signal)
    const uploaded = contents?.get(path)
    if (contents === undefined || uploaded === undefined) {
      if (before !== undefined && before.isDropped !== true) return 'discarded'
      throw new MeshError('MESH0501', `the root cannot read ${path} from the node that received it`)
    }
    if (contents.size > 1) return refusal('MESH0214', object, 'is not alone in its upload')
    const { signatures = [], contentAddress: claimed } = upload ?? {}
    const agreed = await pathAuthority.agree(
      {
        kind: 'upload',
        closures: [{ ref: closure, objects: contents, output: path }],
        by,
        mayBePrivate,
        claimsAddress: isFile || isCheckable(claimed),
      },
      { signed: async () => [{ ...uploaded, signatures }] },
    )
    if (agreed.kind === 'rejected') return agreed.refusal
    if (agreed.kind === 'dropped' || agreed.refused.length > 0) return 'discarded'
    if (agreed.unproven !== undefined) {
      await this.#copy(object, node)
      return 'private'
    }
    await pathAuthority.table.untilStored([hash])
    const [decided] = agreed.decisions
    const isNew =
      decided !== undefined && (before?.content !== decided.content || before.isDropped === true)
    if (upload !== undefined) {
      // A false content address would make Nix reject the path.
      const { contentAddress: _, deriver, ...rest } = upload
      const contentAddress =
        claimed && (contentAddressOf(uploaded) ?? (by.maySupply ? claimed : undefined))
      const fields = {
        ...rest,
        ...(contentAddress && { contentAddress }),
        // No signature and no hash covers the deriver.
        ...(deriver && by.maySupply && { deriver }),
      }
      await this.#record({ ...object, origin: (decided ?? before)?.origin }, fields, { isNew, by })
    }
    if (decided !== undefined) await this.#copy(object, node)
    return 'taken'
  }

  /** For an existing path, only the upload's signatures count. An uploaded file stays with its first path. */
  async #record(
    { path, closure, origin }: IndexedObject,
    { archive, ...upload }: UploadedNarinfoFields,
    { isNew, by }: { readonly isNew: boolean; readonly by: Member },
  ): Promise<void> {
    const { objects } = this.#deps
    const hash = hashPartOfPath(path)
    const ofArchive = archive && hashOfArchive(archive)
    const found = await objects.findByHash(
      [hash, ...(ofArchive ? [ofArchive] : [])].map(uploadRecordKeyOf),
    )
    const record = found.get(uploadRecordKeyOf(hash))
    const first = record?.closure.digest === closure.digest ? record.upload : undefined
    const fields = isNew
      ? { ...upload, signatures: upload.signatures.slice(0, signaturesMaxFor(by)) }
      : mergeUploadSignatures(path, { first, later: upload }, by)
    await objects.add([
      toUploadRecord(hash, closure, fields, origin),
      ...(ofArchive && !found.has(uploadRecordKeyOf(ofArchive))
        ? [toUploadRecord(ofArchive, closure, { signatures: [] })]
        : []),
    ])
  }

  /** Copies the closure to this node, since the node that received the upload may be a laptop about to sleep. */
  async #copy({ closure }: IndexedObject, node: string): Promise<void> {
    const { blobs, replicator, log, self, recordOf, signal } = this.#deps
    if (!self().roles.includes('store')) return
    const record = recordOf(node)
    const route = downloadCopier(blobs, record ? [record] : [])
    const [missing] = await replicator.copy(
      { reason: 'upload', entries: [{ kind: 'dir', ...closure }], route },
      signal,
    )
    if (missing !== undefined)
      log.warn({ problem: missing.problem, node }, 'uploaded objects are at their first node alone')
  }
}
