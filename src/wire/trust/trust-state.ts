/**
 * A node's trust state: the chain of CA keys, revocations and policies, built from signed statements that neighbours
 * exchange (node/trust). Pure.
 *
 * Only statements of the current CA key are accepted; a new key reissues those that still apply. Earlier statements
 * stay in force, so a revocation is never forgotten.
 */
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { formatDuration } from '../../base/units.ts'
import type { BlobSetFingerprint } from '../core/announcement.ts'
import { sha256, type Digest } from '../core/digest.ts'
import { SetDigest } from '../core/set-digest.ts'
import { verifyCertificateSignature, type Certificate } from './certificate.ts'
import { CLOCK_SKEW_MS_MAX, type JoinResponse } from './handshake.ts'
import { shortId } from './short-id.ts'
import {
  isCaStatementSigned,
  decodeUnverifiedCaStatement,
  REPLACED_OVERLAP_MS,
  REVOCATIONS_MAX,
  type Policy,
  type Revocation,
  type CaStatement,
  isPolicy,
  type PolicyStatement,
  type SupplyGrants,
  type SupplyPolicy,
  type VmPolicy,
} from './trust-fact.ts'
import { checkExtensionsKnown } from '../core/extensions.ts'

/** Size of the cache of verified certificates; the oldest is evicted. */
const CERTIFICATES_MAX = 10_000

type Bytes = Uint8Array<ArrayBuffer>
interface Known<F extends CaStatement> {
  readonly digest: Digest
  readonly fact: F
}

export class TrustState {
  readonly mesh: string
  /** CA keys in order; the last is current. Each key's certificates are valid until `untilWallMs`. */
  readonly #authorities = new Map<string, { untilWallMs: number }>()
  #authority: string
  readonly #revocations = new Map<string, Known<Revocation>>()
  readonly #policies = new Map<PolicyStatement['type'], Known<PolicyStatement>>()
  /** The CA keys that were replaced as possibly stolen, and all keys before them. */
  readonly #distrusted = new Set<string>()
  /** All accepted CA statements (key rotations, revocations and policies), in order. */
  readonly #facts = new Map<Digest, { readonly bytes: Bytes; readonly fact: CaStatement }>()
  /** Fingerprint of the CA-signed statements that this node shares with connected nodes. */
  readonly #fingerprint = new SetDigest()
  readonly #certificates = new BoundedMap<Digest, Certificate>(CERTIFICATES_MAX)
  readonly #isGiven: (certificate: Certificate) => boolean
  readonly #onAdmitted: (certificate: Certificate, bytes: Uint8Array) => void

  /**
   * `isGiven` checks that the root really issued a certificate, which catches forgeries made with a retired CA key.
   * `onAdmitted` is called for each accepted certificate.
   */
  constructor(
    mesh: string,
    isGiven: (certificate: Certificate) => boolean = () => true,
    onAdmitted: (certificate: Certificate, bytes: Uint8Array) => void = () => undefined,
  ) {
    this.mesh = mesh
    this.#isGiven = isGiven
    this.#onAdmitted = onAdmitted
    this.#authority = mesh
    this.#authorities.set(mesh, { untilWallMs: Infinity })
  }

  /** The current CA key. */
  get authority(): string {
    return this.#authority
  }
  get policy(): Policy | undefined {
    return this.policies.find((fact) => fact.type === 'policy')
  }
  get vmPolicy(): VmPolicy | undefined {
    return this.policies.find((fact) => fact.type === 'vm-policy')
  }
  get supplyPolicy(): SupplyPolicy | undefined {
    return this.policies.find((fact) => fact.type === 'supply-policy')
  }
  get supplyGrants(): SupplyGrants | undefined {
    return this.policies.find((fact) => fact.type === 'supply-grants')
  }
  get policies(): readonly PolicyStatement[] {
    return [...this.#policies.values()].map(({ fact }) => fact)
  }
  get revocations(): readonly Revocation[] {
    return [...this.#revocations.values()].map(({ fact }) => fact)
  }
  revocationOf(peerId: string): Revocation | undefined {
    return this.#revocations.get(peerId)?.fact
  }

  /** Fingerprint of the CA's signed statements; equal on two nodes that know the same statements. */
  get fingerprint(): BlobSetFingerprint {
    return this.#fingerprint.value
  }
  /** The CA's signed statements to share with connected nodes. */
  get facts(): readonly Bytes[] {
    return [...this.#facts.values()].flatMap(({ bytes, fact }) =>
      this.#isTold(fact) ? [bytes] : [],
    )
  }
  /** The CA-signed statements to write to disk. Replaying them in order restores this trust state. */
  get kept(): readonly Bytes[] {
    return [...this.#facts.values()].map(({ bytes }) => bytes)
  }

  /** The CA key rotations, for peers that know only the first key. */
  get successions(): readonly Bytes[] {
    return [...this.#facts.values()].flatMap(({ bytes, fact }) =>
      fact.type === 'succession' ? [bytes] : [],
    )
  }

  /**
   * Adds valid statements and returns the new ones in order. Ignores malformed ones, those of other meshes or CA keys,
   * and revocations beyond REVOCATIONS_MAX.
   *
   * Signatures cost ten times as much as decoding, so only relevant statements are verified. An honest peer never
   * forwards a bad signature, so the first one ends the batch.
   */
  take(said: readonly Bytes[]): { readonly bytes: Bytes; readonly fact: CaStatement }[] {
    const taken: { bytes: Bytes; fact: CaStatement }[] = []
    let open = said.flatMap((bytes) => {
      const digest = sha256(bytes)
      const fact = this.#facts.has(digest) ? undefined : read(bytes)
      return fact === undefined ? [] : [{ digest, bytes, fact }]
    })
    // Apply key rotations first, in chain order, since they determine which other statements are valid.
    for (;;) {
      const next = open.find(({ fact }) => fact.type === 'succession' && this.#counts(fact))
      if (next === undefined) break
      if (!isCaStatementSigned(next.fact, next.bytes)) return taken
      open = open.filter((other) => other !== next)
      this.#add(next)
      taken.push(next)
    }
    for (const candidate of open) {
      if (candidate.fact.type === 'succession' || !this.#counts(candidate.fact)) continue
      if (!isCaStatementSigned(candidate.fact, candidate.bytes)) return taken
      this.#add(candidate)
      taken.push(candidate)
    }
    return taken
  }

  #counts(fact: CaStatement): boolean {
    if (fact.mesh !== this.mesh || fact.issuer !== this.#authority) return false
    if (fact.type === 'succession') return !this.#authorities.has(fact.next)
    // The newer policy wins, as does the revocation that invalidates more results.
    if (isPolicy(fact)) {
      const before = this.#policies.get(fact.type)?.fact
      return before?.issuer !== this.#authority || fact.atWallMs > before.atWallMs
    }
    const known = this.revocationOf(fact.holder)
    if (known === undefined) return this.#revocations.size < REVOCATIONS_MAX
    return known.issuer !== this.#authority || fact.sinceWallMs < known.sinceWallMs
  }

  /** Returns whether to gossip a CA statement: true for key rotations and anything signed by the current CA key. */
  #isTold({ type, issuer }: CaStatement): boolean {
    return type === 'succession' || issuer === this.#authority
  }

  #add({ digest, bytes, fact }: { digest: Digest; bytes: Bytes; fact: CaStatement }): void {
    switch (fact.type) {
      case 'succession':
        // Stop sharing the old CA key's revocations and policies, which the new key reissues. They stay in force here.
        for (const [old, { fact: said }] of this.#facts)
          if (said.type !== 'succession' && this.#isTold(said)) this.#fingerprint.exclude(old)
        if (fact.untilWallMs - fact.atWallMs <= REPLACED_OVERLAP_MS)
          for (const key of this.#authorities.keys()) this.#distrusted.add(key)
        this.#authorities.set(fact.issuer, { untilWallMs: fact.untilWallMs })
        this.#authorities.set(fact.next, { untilWallMs: Infinity })
        this.#authority = fact.next
        break
      case 'revocation':
        this.#drop(this.#revocations.get(fact.holder))
        this.#revocations.set(fact.holder, { digest, fact })
        break
      case 'policy':
      case 'vm-policy':
      case 'supply-policy':
      case 'supply-grants':
        this.#drop(this.#policies.get(fact.type))
        this.#policies.set(fact.type, { digest, fact })
        break
    }
    this.#facts.set(digest, { bytes, fact })
    this.#fingerprint.include(digest)
  }

  /** Removes a CA-signed statement, such as a policy, that a newer one has replaced. */
  #drop(old: Known<CaStatement> | undefined): void {
    if (old === undefined) return
    this.#facts.delete(old.digest)
    if (this.#isTold(old.fact)) this.#fingerprint.exclude(old.digest)
  }

  /** Returns when a certificate or its CA key expires, whichever is first. */
  endOf(certificate: Certificate): number {
    return Math.min(certificate.notAfterWallMs, this.#authorityEnd(certificate) ?? 0)
  }

  /** Returns when the certificate's CA key expires; undefined if the issuer is not trusted. */
  #authorityEnd(certificate: Certificate): number | undefined {
    const { issuer } = certificate
    return issuer === this.#authority || this.#isGiven(certificate)
      ? this.#authorities.get(issuer)?.untilWallMs
      : undefined
  }

  /** Validates a newly issued certificate. Throws like `admit`, and MESH0122 if it is not yet valid. */
  judge(bytes: Uint8Array, peerId: string, nowWallMs: number): Certificate {
    const certificate = this.admit(bytes, peerId, nowWallMs)
    const { name, notBeforeWallMs } = certificate
    if (nowWallMs < notBeforeWallMs - CLOCK_SKEW_MS_MAX)
      throw new MeshError(
        'MESH0122',
        `the certificate of ${name} begins in ${formatDuration(notBeforeWallMs - nowWallMs)}: one of the clocks is wrong`,
      )
    return certificate
  }

  /**
   * Validates a peer's certificate. A not-yet-valid one is accepted, since the CA's clock was ahead and the peer must
   * connect to renew it. Throws MESH0112 (other mesh), MESH0113 (revoked), MESH0114 (expired) or MESH0210.
   */
  admit(bytes: Uint8Array, peerId: string, nowWallMs: number): Certificate {
    const certificate = this.#openOf(bytes, peerId)
    const { name, notAfterWallMs } = certificate
    const until = this.#authorityEnd(certificate)
    if (until === undefined || nowWallMs > until + CLOCK_SKEW_MS_MAX)
      throw untrustedIssuer(name, { isKnown: until !== undefined })
    if (nowWallMs > notAfterWallMs + CLOCK_SKEW_MS_MAX)
      throw new MeshError(
        'MESH0114',
        `the certificate of ${name} ended ${formatDuration(nowWallMs - notAfterWallMs)} ago, at ${new Date(notAfterWallMs).toISOString()}`,
      )
    this.#onAdmitted(certificate, bytes)
    return certificate
  }

  /**
   * Like `admit`, but accepts an expired certificate, also of a CA key that was since rotated as a routine. The result
   * entitles its holder to nothing but asking for a new one.
   */
  verifyExpired(bytes: Uint8Array, peerId: string): Certificate {
    const certificate = this.#openOf(bytes, peerId)
    const isKnown = this.#authorityEnd(certificate) !== undefined
    if (isKnown && !this.#distrusted.has(certificate.issuer)) return certificate
    throw untrustedIssuer(certificate.name, { isKnown })
  }

  #openOf(bytes: Uint8Array, peerId: string): Certificate {
    // Check revocation first, so that a revoked peer cannot pose as a member of another mesh.
    const revocation = this.revocationOf(peerId)
    if (revocation !== undefined) throw revoked(revocation)
    const certificate = this.#open(bytes)
    const { mesh, holder, name } = certificate
    if (mesh !== this.mesh)
      throw new MeshError(
        'MESH0112',
        `${name} belongs to the mesh ${shortId(mesh)}, this is ${shortId(this.mesh)}`,
      )
    if (holder !== peerId)
      throw new MeshError('MESH0210', `the certificate of ${holder} is shown by ${peerId}`)
    checkExtensionsKnown(certificate, `the certificate of ${name}`)
    return certificate
  }

  #open(bytes: Uint8Array): Certificate {
    const digest = sha256(bytes)
    const known = this.#certificates.get(digest)
    if (known !== undefined) return known
    const certificate = verifyCertificateSignature(bytes)
    // Certificates of unknown issuers must not evict valid ones from the cache.
    if (!this.#authorities.has(certificate.issuer)) return certificate
    this.#certificates.set(digest, certificate)
    return certificate
  }
}

/** Decodes a CA statement; undefined if it is malformed or from a newer version. */
function read(bytes: Uint8Array): CaStatement | undefined {
  try {
    return decodeUnverifiedCaStatement(bytes)
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0210') return undefined
    throw error
  }
}

const untrustedIssuer = (name: string, { isKnown }: { readonly isKnown: boolean }): MeshError =>
  new MeshError(
    'MESH0114',
    `the certificate of ${name} is from a CA key that does not sign for this mesh${isKnown ? ' any more' : ''}`,
  )

/** Builds the revocation error, which is also sent to the revoked peer. */
function revoked({ name, by, reason, atWallMs }: Revocation): MeshError {
  const why = reason === '' ? '' : ` (${JSON.stringify(reason)})`
  return new MeshError(
    'MESH0113',
    `${name} was revoked by ${by} on ${new Date(atWallMs).toISOString().slice(0, 16).replace('T', ' ')} UTC${why}`,
    { hints: ['to let the machine in again: mesh-node join --new-key TOKEN'] },
  )
}

/**
 * Validates a join response and builds the initial trust state. Throws if the certificate is invalid. A response loaded
 * from disk may have a certificate that is not valid yet, or has expired.
 */
export function verifyJoinResponse(
  { certificate, successions }: Pick<JoinResponse, 'certificate' | 'successions'>,
  holder: string,
  wallMs: number,
  since: 'now' | 'kept' = 'now',
): { readonly trustState: TrustState; readonly says: Certificate } {
  const trustState = new TrustState(verifyCertificateSignature(certificate).mesh)
  trustState.take(successions)
  const says =
    since === 'now'
      ? trustState.judge(certificate, holder, wallMs)
      : trustState.verifyExpired(certificate, holder)
  return { trustState, says }
}
