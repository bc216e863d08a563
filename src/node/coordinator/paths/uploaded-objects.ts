/** Indexes the Nix objects that clients upload to any node, unless their paths exist, and audits each upload. */
import type { Logger } from 'pino'
import type { Clock } from '../../../base/clock.ts'
import { MeshError } from '../../../base/errors.ts'
import { TokenBuckets } from '../../../base/token-bucket.ts'
import type { IndexedObject, ObjectIndex } from '../../../gateway/nix/object-index.ts'
import type { NixObjects } from '../../../gateway/nix/nix-objects.ts'
import { hashPartOfPath, isDerivation } from '../../../nix/store-path.ts'
import { memberOfUser } from '../../../scheduler/state/admission-limits.ts'
import type { PeerRecord } from '../../../wire/trust/peer-record.ts'
import type {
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
  uploadRecordKeyOf,
  toUploadRecord,
  mergeUploadSignatures,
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

export class UploadedNixPathIndex {
  readonly #deps: UploadedObjectsDeps
  readonly #uploads = new TokenBuckets(UPLOADS)
  /** Pending decisions, used to serialize uploads of the same path. */
  readonly #deciding = new Map<string, Promise<boolean>>()

  constructor(deps: UploadedObjectsDeps) {
    this.#deps = deps
  }

  /** Accepts or refuses each uploaded object. Throws MESH0605 if the member exceeds the rate limit. */
  async take(uploads: RegisterNixObjectsRequest, by: string): Promise<RegisterNixObjectsResponse> {
    const { node, discarded = [], derivations = [] } = uploads
    const objects = [...uploads.objects, ...derivations]
    const { clock, audit } = this.#deps
    const member = memberOfUser(by)
    for (let count = objects.length + discarded.length; count > 0; count--)
      throwIfRateLimited(
        this.#uploads.take(member, clock.nowMs()),
        `${member} uploads too many objects`,
      )
    const refused = [...discarded]
    const entry = { by, did: 'nix upload' }
    for (const object of objects)
      if (await this.#inTurn(object, node)) await audit.add({ ...entry, to: object.path })
      else refused.push(object.path)
    for (const to of refused)
      await audit.add({ ...entry, to, denied: 'the mesh has other contents for this path' })
    return { discarded: refused }
  }

  async #inTurn(object: IndexedObject, node: string): Promise<boolean> {
    const hash = hashPartOfPath(object.path)
    while (this.#deciding.has(hash)) await this.#deciding.get(hash)?.catch(() => undefined)
    const deciding = this.#decide(object, node).finally(() => this.#deciding.delete(hash))
    this.#deciding.set(hash, deciding)
    return deciding
  }

  async #decide(object: IndexedObject, node: string): Promise<boolean> {
    const { objects, nixObjects, pathAuthority, signal } = this.#deps
    const { path, closure, upload } = object
    const hash = hashPartOfPath(path)
    // A `.drv` path's main index entry is its build log, so the file itself is indexed only under its upload key.
    const isFile = isDerivation(path)
    if (isFile && upload === undefined) return false
    const [indexed] = await objects.find([hash])
    if (indexed && (indexed.upload !== undefined || isDerivation(indexed.path) !== isFile))
      return false
    this.#deps.locator.add({ kind: 'dir', ...closure }, node)
    const before = (await pathAuthority.table.load([hash]))(hash)
    const contents = await nixObjects.read(closure, signal)
    if (contents?.has(path) !== true) {
      if (before !== undefined && before.isDropped !== true) return false
      throw new MeshError('MESH0501', `the root cannot read ${path} from the node that received it`)
    }
    const agreed = await pathAuthority.agree({
      closures: [{ ref: closure, objects: contents, output: path }],
      isUpload: true,
    })
    if (agreed.kind === 'dropped' || agreed.refused.length > 0) return false
    await pathAuthority.table.untilStored([hash])
    const [record] = await objects.find([uploadRecordKeyOf(hash)])
    const first = record?.closure.digest === closure.digest ? record.upload : undefined
    const [decided] = agreed.decisions
    const isNew =
      decided !== undefined && (before?.content !== decided.content || before.isDropped === true)
    // For an existing path, take only the upload's signatures: a false content address would make Nix reject the path.
    const info = upload && (isNew ? upload : mergeUploadSignatures(first, upload))
    if (info !== undefined) await objects.add([toUploadRecord(hash, closure, info)])
    if (decided !== undefined) await this.#copy(object, node)
    return true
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
