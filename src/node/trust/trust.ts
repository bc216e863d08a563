/**
 * This node's trust state: its certificate, the revocations and policies that it knows, and on the root the CA key. A
 * node that has not joined and has no parents is the root of its own mesh.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import type { Clock } from '../../base/clock.ts'
import { hasCode, isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import type { Random } from '../../base/random.ts'
import { TrustState } from '../../wire/trust/trust-state.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import type { Signer } from '../../wire/core/signature.ts'
import type { PeerRecord } from '../../wire/trust/peer-record.ts'
import {
  isRenewalDue,
  verifyCertificateSignature,
  type Certificate,
} from '../../wire/trust/certificate.ts'
import {
  CA_STATEMENTS_MAX,
  CaStatementBytes,
  type CaStatement,
} from '../../wire/trust/trust-fact.ts'
import type { IssuedCertificate } from '../../wire/trust/handshake.ts'
import { signRenewalProof } from '../../wire/trust/renewal-proof.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { isExternalHost } from '../links/own-hosts.ts'
import { identityDirectory } from '../process/identity.ts'
import { fileBackedDocuments, type Document } from '../state/documents.ts'
import type { DurableState } from '../state/durable-state.ts'
import { RestoreTracker } from '../state/restore-tracker.ts'
import {
  makeAuthority,
  outdatedCaKeyError,
  readAuthority,
  type AuthorityKey,
} from './authority-key.ts'
import type { AuditLog } from './audit-log.ts'
import { readMembership, writeMembership, type Membership } from './membership-file.ts'
import { loadMemberRegistry } from './member-registry.ts'
import { Registrar } from './registrar.ts'

/** Maximum number of addresses kept per parent; the most recently reported come first. */
const PARENT_ADDRESSES_MAX = 4
const StoredFacts = z.array(CaStatementBytes).max(CA_STATEMENTS_MAX)
type Bytes = Uint8Array<ArrayBuffer>
/** A CA-signed statement, in encoded and decoded form. */
export interface SignedTrustStatement {
  readonly bytes: Bytes
  readonly fact: CaStatement
}

export interface TrustDeps {
  readonly clock: Clock
  readonly random: Random
  readonly log: Logger
  readonly signer: Signer
  readonly audit: Pick<AuditLog, 'read'>
  readonly state: Pick<DurableState, 'documents' | 'openMembers'>
}

export interface TrustOptions {
  readonly identity: string
  /** The node's name, unless its certificate has another. */
  readonly name: string
  /** Whether parents are configured, which means that the node is not a root. */
  readonly hasParents: boolean
  readonly certificateMs: number
}

/** Loads the trust state. Throws MESH0104 or MESH0109 for damaged files, MESH0105 if another process has them open. */
export async function openTrust(deps: TrustDeps, options: TrustOptions): Promise<NodeTrustState> {
  const { identity, hasParents } = options
  const membership = await readMembership(identity)
  const authority =
    membership !== undefined || hasParents
      ? undefined
      : ((await readAuthority(identity)) ?? (await makeAuthority(deps, identity)))
  const trust = new NodeTrustState(deps, options, { membership, authority })
  try {
    await trust.start()
  } catch (error) {
    await trust[Symbol.asyncDispose]()
    throw error
  }
  return trust
}

/** Throws MESH0604 if the stored key rotations show that this root's CA key has been superseded. */
export async function checkCaKeyIsCurrent(data: string): Promise<void> {
  const key = await readAuthority(identityDirectory(data))
  if (key === undefined) return
  const trustState = new TrustState(key.mesh)
  takeKept(trustState, fileBackedDocuments(data)('trust-facts'), true)
  trustState.take(key.successions)
  if (trustState.authority !== key.signer.peerId) throw outdatedCaKeyError()
}

function takeKept(trustState: TrustState, document: Document, isRoot: boolean): void {
  const facts = readPrivateObject(StoredFacts, document, {
    holds: 'revocations',
    without: isRoot
      ? 'members that are connected tell them again; look at `mesh members` afterwards'
      : 'the parents tell them again',
  })
  // Replay the stored CA statements in order, before any new key rotation, which would reject those of the old key.
  for (const fact of facts ?? []) trustState.take([fact])
}

const repairOf = (error: unknown): string =>
  hasCode(error, 'MESH0117') ? 'repair etcd' : 'free space on the disk or repair it'

const peerIdIn = (multiaddr: string): string => /\/p2p\/([^/]+)$/.exec(multiaddr)?.[1] ?? ''

export class NodeTrustState implements AsyncDisposable {
  readonly #deps: TrustDeps
  readonly #options: TrustOptions
  readonly #trustState: TrustState | undefined
  readonly #listeners = new Set<(facts: readonly SignedTrustStatement[]) => void>()
  readonly #membershipWrites = new SerialQueue()
  #isMembershipUnsaved = false
  readonly #stack = new AsyncDisposableStack()
  #membership: Membership | undefined
  #authority: AuthorityKey | undefined
  #registrar: Registrar | undefined
  #restoration: RestoreTracker | undefined
  #certificate: { readonly bytes: Bytes; readonly says: Certificate } | undefined
  readonly #facts: Document
  /** The latest write of the CA statements to storage; never rejects. */
  #saving: Promise<void> = Promise.resolve()
  /** The error of the last write, if it failed. */
  #unsaved: { readonly error: unknown } | undefined

  constructor(
    deps: TrustDeps,
    options: TrustOptions,
    has: {
      readonly membership: Membership | undefined
      readonly authority: AuthorityKey | undefined
    },
  ) {
    this.#deps = deps
    this.#options = options
    this.#facts = deps.state.documents('trust-facts')
    this.#membership = has.membership
    this.#authority = has.authority
    const mesh = has.membership?.mesh ?? has.authority?.mesh
    this.#trustState =
      mesh === undefined
        ? undefined
        : new TrustState(
            mesh,
            (certificate) => this.#registrar?.has(certificate) ?? true,
            (certificate, bytes) => this.#meet(certificate, bytes),
          )
  }

  /** Registers an unknown member. If the write fails, the member is registered again after the next restart. */
  #meet(certificate: Certificate, bytes: Uint8Array): void {
    this.#registrar
      ?.meet(certificate, bytes)
      .catch((error: unknown) => this.#deps.log.warn({ err: error }, 'a member was not written'))
  }

  /** Records that a member has proved its key: in a handshake with this node or a relay below it, or by a signed call. */
  notePresence({ certificate }: { readonly certificate?: Certificate | undefined }): void {
    if (certificate === undefined) return
    this.#registrar
      ?.notePresence(certificate)
      .catch((error: unknown) => this.#deps.log.warn({ err: error }, 'a member was not written'))
  }

  async start(): Promise<void> {
    const trustState = this.#trustState
    if (trustState === undefined) return
    takeKept(trustState, this.#facts, this.#authority !== undefined)
    if (this.#membership !== undefined) {
      trustState.take(this.#membership.successions)
      this.#use(this.#membership.certificate)
    }
    if (this.#authority !== undefined) await this.#openDesk(trustState)
  }

  async #openDesk(trustState: TrustState): Promise<void> {
    const { clock, random, log, signer, state } = this.#deps
    const { certificateMs, name } = this.#options
    const register = loadMemberRegistry(this.#stack.use(await state.openMembers()))
    this.#restoration = new RestoreTracker(state.documents('restored'))
    this.#registrar = new Registrar(
      {
        clock,
        random,
        log,
        register,
        trustState,
        restoration: this.#restoration,
        authority: () => this.#key,
        proclaim: (facts) => this.take(facts),
      },
      { certificateMs, selfName: () => name },
    )
    if (trustState.authority !== this.#key.signer.peerId) await this.#registrar.succeed()
    await this.#registrar.endTokens(trustState.revocations, { isNew: this.#restoration.isPending })
    await this.#registrar.upgradeMembers(this.#deps.audit)
    this.#use(await this.#registrar.ownCertificate(signer.peerId))
  }

  get #key(): AuthorityKey {
    if (this.#authority === undefined) throw new Error('this node is not the root of its mesh')
    return this.#authority
  }

  /** The mesh's CA keys, revocations and policies; undefined if the node belongs to no mesh. */
  get trustState(): TrustState | undefined {
    return this.#trustState
  }
  /** The issuer of certificates and join tokens; defined only on the root. */
  get registrar(): Registrar | undefined {
    return this.#registrar
  }
  /** The record of the last restore from backup; defined only on the root. */
  get restoration(): RestoreTracker | undefined {
    return this.#restoration
  }
  get membership(): Membership | undefined {
    return this.#membership
  }
  get certificateBytes(): Bytes | undefined {
    return this.#certificate?.bytes
  }
  get certificate(): Certificate | undefined {
    return this.#certificate?.says
  }
  get name(): string {
    return this.certificate?.name ?? this.#options.name
  }

  problems(): string[] {
    const problems: string[] = []
    if (this.#registrar?.isOutdated === true) {
      const { message, hints } = outdatedCaKeyError()
      problems.push([message, ...hints].join('; '))
    }
    if (this.#unsaved !== undefined)
      problems.push(
        `the newest revocations or policy are in force, but not stored: ${messageOf(this.#unsaved.error)}; ${repairOf(this.#unsaved.error)}, and the node stores them within seconds`,
      )
    return problems
  }

  onFacts(listener: (facts: readonly SignedTrustStatement[]) => void): Disposable {
    this.#listeners.add(listener)
    return { [Symbol.dispose]: () => void this.#listeners.delete(listener) }
  }

  /**
   * Applies signed statements from peers or the local CA. New ones take effect immediately, are stored, and then go to
   * the listeners, even if the write fails: a full disk must not let a revoked member in. Resolves when no write is
   * pending, so the caller may then send the statements on.
   */
  async take(said: readonly Bytes[]): Promise<void> {
    const taken = this.#trustState?.take(said) ?? []
    if (taken.length > 0) {
      await this.#save()
      for (const listener of this.#listeners) listener(taken)
      await this.#registrar?.endTokens(
        taken.flatMap(({ fact }) => (fact.type === 'revocation' ? fact : [])),
      )
    }
    for (let last; last !== this.#saving; await last) last = this.#saving
  }

  /** Retries a failed write. Throws MESH0503 or MESH0505 if it still fails; `done` describes what took effect anyway. */
  async checkStored(done: string): Promise<void> {
    await (this.#unsaved === undefined ? this.#saving : this.#save())
    if (this.#unsaved === undefined) return
    const { error } = this.#unsaved
    throw new MeshError(
      isDiskFull(error) ? 'MESH0503' : 'MESH0505',
      `${done}, but ${this.name} could not store that: ${messageOf(error)}`,
      {
        where: this.#facts.where,
        cause: error,
        hints: [`${repairOf(error)}, then give the same command again`],
      },
    )
  }

  #save(): Promise<void> {
    this.#saving = this.#facts
      .write(() => encodeObject(StoredFacts, [...(this.#trustState?.kept ?? [])]))
      .then(
        () => void (this.#unsaved = undefined),
        (error: unknown) => {
          if (this.#unsaved === undefined)
            this.#deps.log.error({ err: error }, 'revocations and policy could not be stored')
          this.#unsaved = { error }
        },
      )
    return this.#saving
  }

  /** Other addresses that the parent at `address` has reported. Empty for a node that has not joined a mesh. */
  otherAddressesOf(address: string): readonly string[] {
    const peerId = peerIdIn(address)
    const parents = this.#membership?.parents ?? []
    return parents.filter((other) => other !== address && peerIdIn(other) === peerId)
  }

  /**
   * Stores the addresses that a parent reports, in case it moves from the address in the token. DNS names stay first,
   * since they follow the parent when it moves.
   */
  async learnAddresses({
    peerId,
    addresses,
  }: Pick<PeerRecord, 'peerId' | 'addresses'>): Promise<void> {
    const membership = this.#membership
    if (membership === undefined) return
    const isOfIt = (parent: string): boolean => peerIdIn(parent) === peerId
    const before = membership.parents.filter(isOfIt)
    const said = addresses.filter((address) => isExternalHost(address.split('/')[2] ?? ''))
    if (before.length === 0 || said.length === 0) return
    const names = before.filter((parent) => parent.startsWith('/dns'))
    const known = new Set([
      ...names,
      ...said.map((address) => `${address}/p2p/${peerId}`),
      ...before,
    ])
    const parents = [
      ...[...known].slice(0, PARENT_ADDRESSES_MAX),
      ...membership.parents.filter((parent) => !isOfIt(parent)),
    ]
    if (parents.join() === membership.parents.join()) return
    await this.#saveMembership({ ...membership, parents })
  }

  async #saveMembership(membership: Membership): Promise<void> {
    this.#membership = membership
    await this.#membershipWrites.run(async () => {
      this.#isMembershipUnsaved = true
      await writeMembership(this.#options.identity, membership)
      this.#isMembershipUnsaved = false
    })
  }

  /**
   * Repeats a write that failed. Renews the certificate if that is due, or if it would end within `neededMs`.
   * A member gets the new certificate from the root with `ask`.
   */
  async beat(ask: (certificate: Bytes) => Promise<Bytes>, neededMs = 0): Promise<void> {
    const { clock, signer } = this.#deps
    if (this.#unsaved !== undefined) await this.#save()
    const held = this.#certificate
    if (held === undefined) return
    const now = { authority: this.#trustState?.authority, wallMs: clock.wallMs(), neededMs }
    if (isRenewalDue(held.says, now) && !this.#hasExpired) {
      const certificate = await (this.#registrar?.ownCertificate(signer.peerId) ?? ask(held.bytes))
      await this.adopt({ certificate, successions: [] })
    } else if (this.#isMembershipUnsaved && this.#membership !== undefined)
      await this.#saveMembership(this.#membership)
  }

  /** Whether this node is a member whose certificate has expired. Only a handshake can renew that. */
  get #hasExpired(): boolean {
    const { certificate, trustState, membership } = this
    if (!membership || !certificate || !trustState) return false
    return this.#deps.clock.wallMs() > trustState.endOf(certificate)
  }

  /** Returns a signed request for a new certificate if this node's has expired. */
  renewalProof(): Bytes | undefined {
    const { clock, signer } = this.#deps
    const mesh = this.#hasExpired ? this.#membership?.mesh : undefined
    return mesh === undefined ? undefined : signRenewalProof(signer, mesh, clock.wallMs())
  }

  /** Switches to a new certificate, even if a full disk keeps it from being stored. Throws like `TrustState.judge`. */
  async adopt({ certificate, successions }: IssuedCertificate): Promise<void> {
    const { clock, signer, log } = this.#deps
    await this.take(successions)
    this.#trustState?.judge(certificate, signer.peerId, clock.wallMs())
    this.#use(certificate)
    log.info({ until: new Date(this.#certificateEnd).toISOString() }, 'certificate renewed')
    if (this.#membership !== undefined)
      await this.#saveMembership({
        ...this.#membership,
        certificate,
        successions: [...(this.#trustState?.successions ?? [])],
      })
  }

  get #certificateEnd(): number {
    return this.#certificate?.says.notAfterWallMs ?? 0
  }

  #use(bytes: Bytes): void {
    this.#certificate = { bytes, says: verifyCertificateSignature(bytes) }
  }

  /** Rereads the CA key from disk, and publishes the rotation if the key has changed. */
  async reload(): Promise<void> {
    if (this.#registrar === undefined) return
    const next = await readAuthority(this.#options.identity)
    if (next === undefined || next.signer.peerId === this.#key.signer.peerId) return
    this.#authority = next
    await this.#registrar.succeed()
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#saving
    await this.#membershipWrites.settled()
    await this.#stack.disposeAsync()
  }
}
