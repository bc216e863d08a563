/**
 * What a node knows of who belongs to its mesh: the line of authorities, who is revoked, whose results count.
 * Pure; the signed facts that it is made of are what neighbours exchange (node/trust).
 *
 * A new authority says anew what still holds, so facts count that the newest one signed. What was learnt before
 * goes on to hold: a revocation is never forgotten.
 */
import { MeshError } from '../../base/errors.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { formatDuration } from '../../base/units.ts'
import type { Fingerprint } from '../core/announcement.ts'
import { sha256, type Digest } from '../core/digest.ts'
import { SetDigest } from '../core/set-digest.ts'
import { openCertificate, type Certificate } from './certificate.ts'
import { SKEW_MS, type Joined } from './greeting.ts'
import { shortId } from './short-id.ts'
import {
  isTrustFactSigned,
  readTrustFact,
  REVOCATIONS_MAX,
  type Policy,
  type Revocation,
  type TrustFact,
  type VmPolicy,
} from './trust-fact.ts'

/** Certificates whose signatures were found right; beyond it the one that was looked at longest ago is checked anew. */
const CERTIFICATES_MAX = 10_000

type Bytes = Uint8Array<ArrayBuffer>
interface Known<F extends TrustFact> {
  readonly digest: Digest
  readonly fact: F
}

export class TrustBook {
  /** The id of the mesh. */
  readonly mesh: string
  /** In their order; the last one signs. `untilWallMs` is how long certificates of the others count. */
  readonly #authorities = new Map<string, { untilWallMs: number }>()
  #authority: string
  readonly #revocations = new Map<string, Known<Revocation>>()
  #policy: Known<Policy> | undefined
  #vmPolicy: Known<VmPolicy> | undefined
  /** All that this is made of, in its order. */
  readonly #facts = new Map<Digest, { readonly bytes: Bytes; readonly fact: TrustFact }>()
  /** Of what neighbours should know too. */
  readonly #fingerprint = new SetDigest()
  readonly #certificates = new BoundedMap<Digest, Certificate>(CERTIFICATES_MAX)
  readonly #isGiven: (certificate: Certificate) => boolean
  readonly #onAdmitted: (certificate: Certificate, bytes: Uint8Array) => void

  /**
   * `isGiven` is how the root tells its own certificates of a replaced authority from those that somebody else has
   * signed with that key; nobody else can. `onAdmitted` is told of each certificate that `admit` found valid.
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

  /** The key that signs now. */
  get authority(): string {
    return this.#authority
  }
  get policy(): Policy | undefined {
    return this.#policy?.fact
  }
  get vmPolicy(): VmPolicy | undefined {
    return this.#vmPolicy?.fact
  }
  get revocations(): readonly Revocation[] {
    return [...this.#revocations.values()].map(({ fact }) => fact)
  }
  revocationOf(peerId: string): Revocation | undefined {
    return this.#revocations.get(peerId)?.fact
  }

  /** Two nodes that know the same have the same. */
  get fingerprint(): Fingerprint {
    return this.#fingerprint.value
  }
  /** All that a neighbour should know. */
  get facts(): readonly Bytes[] {
    return [...this.#facts.values()].flatMap(({ bytes, fact }) =>
      this.#isTold(fact) ? [bytes] : [],
    )
  }
  /** For the disk: taken one by one, in this order, it makes the same book. */
  get kept(): readonly Bytes[] {
    return [...this.#facts.values()].map(({ bytes }) => bytes)
  }

  /** Those that followed the first authority, for somebody who knows only that one. */
  get successions(): readonly Bytes[] {
    return [...this.#facts.values()].flatMap(({ bytes, fact }) =>
      fact.type === 'succession' ? [bytes] : [],
    )
  }

  /**
   * Takes in what counts and gives what of it is new, in the order in which it was taken. The rest is left out:
   * facts of other meshes, of keys that do not sign (any more), revocations over REVOCATIONS_MAX, and what is no fact.
   *
   * Only what would count has its signature looked at, which takes ten times as long as to read it. Nobody who has
   * looked passes on a wrong one, so that what comes after one is left out too.
   */
  take(said: readonly Bytes[]): { readonly bytes: Bytes; readonly fact: TrustFact }[] {
    const taken: { bytes: Bytes; fact: TrustFact }[] = []
    let open = said.flatMap((bytes) => {
      const digest = sha256(bytes)
      const fact = this.#facts.has(digest) ? undefined : read(bytes)
      return fact === undefined ? [] : [{ digest, bytes, fact }]
    })
    // Successions may come in any order, and decide which of the others count.
    for (;;) {
      const next = open.find(({ fact }) => fact.type === 'succession' && this.#counts(fact))
      if (next === undefined) break
      if (!isTrustFactSigned(next.fact, next.bytes)) return taken
      open = open.filter((other) => other !== next)
      this.#add(next)
      taken.push(next)
    }
    for (const candidate of open) {
      if (candidate.fact.type === 'succession' || !this.#counts(candidate.fact)) continue
      if (!isTrustFactSigned(candidate.fact, candidate.bytes)) return taken
      this.#add(candidate)
      taken.push(candidate)
    }
    return taken
  }

  #counts({ mesh, issuer, ...fact }: TrustFact): boolean {
    if (mesh !== this.mesh || issuer !== this.#authority) return false
    if (fact.type === 'succession') return !this.#authorities.has(fact.next)
    // Of two policies the newer one holds, and of two revocations of a member the one that takes back more.
    if (fact.type === 'policy' || fact.type === 'vm-policy') {
      const before = fact.type === 'policy' ? this.policy : this.vmPolicy
      return before?.issuer !== this.#authority || fact.atWallMs > before.atWallMs
    }
    const known = this.revocationOf(fact.holder)
    if (known === undefined) return this.#revocations.size < REVOCATIONS_MAX
    return known.issuer !== this.#authority || fact.sinceWallMs < known.sinceWallMs
  }

  /** What the newest authority says, and how it came to be that one. */
  #isTold({ type, issuer }: TrustFact): boolean {
    return type === 'succession' || issuer === this.#authority
  }

  #add({ digest, bytes, fact }: { digest: Digest; bytes: Bytes; fact: TrustFact }): void {
    switch (fact.type) {
      case 'succession':
        // Neighbours hear it again from the new one. Until then it holds for who knew it, restarts or not.
        for (const [old, { fact: said }] of this.#facts)
          if (said.type !== 'succession' && this.#isTold(said)) this.#fingerprint.exclude(old)
        this.#authorities.set(fact.issuer, { untilWallMs: fact.untilWallMs })
        this.#authorities.set(fact.next, { untilWallMs: Infinity })
        this.#authority = fact.next
        break
      case 'revocation':
        this.#drop(this.#revocations.get(fact.holder))
        this.#revocations.set(fact.holder, { digest, fact })
        break
      case 'policy':
        this.#drop(this.#policy)
        this.#policy = { digest, fact }
        break
      case 'vm-policy':
        this.#drop(this.#vmPolicy)
        this.#vmPolicy = { digest, fact }
        break
    }
    this.#facts.set(digest, { bytes, fact })
    this.#fingerprint.include(digest)
  }

  /** Something else was said instead. */
  #drop(old: Known<TrustFact> | undefined): void {
    if (old === undefined) return
    this.#facts.delete(old.digest)
    if (this.#isTold(old.fact)) this.#fingerprint.exclude(old.digest)
  }

  /** Until when a certificate counts, by its own end and that of its authority. */
  endOf(certificate: Certificate): number {
    return Math.min(certificate.notAfterWallMs, this.#authorityEnd(certificate) ?? 0)
  }

  /** Undefined for an authority that does not sign for this mesh. */
  #authorityEnd(certificate: Certificate): number | undefined {
    const { issuer } = certificate
    return issuer === this.#authority || this.#isGiven(certificate)
      ? this.#authorities.get(issuer)?.untilWallMs
      : undefined
  }

  /**
   * The content of a certificate that was issued just now. Throws the errors of `admit`, and MESH0122 for a certificate
   * that begins in the future.
   */
  judge(bytes: Uint8Array, peerId: string, nowWallMs: number): Certificate {
    const certificate = this.admit(bytes, peerId, nowWallMs)
    const { name, notBeforeWallMs } = certificate
    if (nowWallMs < notBeforeWallMs - SKEW_MS)
      throw new MeshError(
        'MESH0122',
        `the certificate of ${name} begins in ${formatDuration(notBeforeWallMs - nowWallMs)}: one of the clocks is wrong`,
      )
    return certificate
  }

  /**
   * The content of the certificate that a peer shows, if the certificate is valid now. A certificate that begins in the
   * future is accepted: the authority signed it while its clock was ahead, and without it the peer could not connect to
   * have it renewed. Throws MESH0112 for another mesh, MESH0113 for a revoked peer, MESH0114 for a certificate that is
   * out of date, MESH0210 for any other problem.
   */
  admit(bytes: Uint8Array, peerId: string, nowWallMs: number): Certificate {
    // Whatever it shows: with a certificate of another mesh it would pass for one of that.
    const revocation = this.revocationOf(peerId)
    if (revocation !== undefined) throw revoked(revocation)
    const certificate = this.#open(bytes)
    const { mesh, holder, name, notAfterWallMs } = certificate
    if (mesh !== this.mesh)
      throw new MeshError(
        'MESH0112',
        `${name} belongs to the mesh ${shortId(mesh)}, this is ${shortId(this.mesh)}`,
      )
    if (holder !== peerId)
      throw new MeshError('MESH0210', `the certificate of ${holder} is shown by ${peerId}`)
    const until = this.#authorityEnd(certificate)
    if (until === undefined || nowWallMs > until + SKEW_MS)
      throw new MeshError(
        'MESH0114',
        `the certificate of ${name} is from a CA key that does not sign for this mesh ${until === undefined ? '' : 'any more'}`.trimEnd(),
      )
    if (nowWallMs > notAfterWallMs + SKEW_MS)
      throw new MeshError(
        'MESH0114',
        `the certificate of ${name} ended ${formatDuration(nowWallMs - notAfterWallMs)} ago, at ${new Date(notAfterWallMs).toISOString()}`,
      )
    this.#onAdmitted(certificate, bytes)
    return certificate
  }

  #open(bytes: Uint8Array): Certificate {
    const digest = sha256(bytes)
    const known = this.#certificates.get(digest)
    if (known !== undefined) return known
    const certificate = openCertificate(bytes)
    // What a stranger signs must not push out what counts.
    if (!this.#authorities.has(certificate.issuer)) return certificate
    this.#certificates.set(digest, certificate)
    return certificate
  }
}

/** Undefined for what is none, and for facts that only newer versions know. */
function read(bytes: Uint8Array): TrustFact | undefined {
  try {
    return readTrustFact(bytes)
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0210') return undefined
    throw error
  }
}

/** The error that the revoked one is told as well. */
function revoked({ name, by, reason, atWallMs }: Revocation): MeshError {
  const why = reason === '' ? '' : ` (${JSON.stringify(reason)})`
  return new MeshError(
    'MESH0113',
    `${name} was revoked by ${by} on ${new Date(atWallMs).toISOString().slice(0, 16).replace('T', ' ')} UTC${why}`,
    { hints: ['to let the machine in again: mesh-node join --new-key TOKEN'] },
  )
}

/**
 * Checks the certificate and the successions that a member was given; its trust book begins with them. Throws the
 * errors of `TrustBook.judge` if they were given just now, and those of `TrustBook.admit` if they were `kept` since
 * then.
 */
export function openJoined(
  { certificate, successions }: Pick<Joined, 'certificate' | 'successions'>,
  holder: string,
  wallMs: number,
  since: 'now' | 'kept' = 'now',
): { readonly book: TrustBook; readonly says: Certificate } {
  const book = new TrustBook(openCertificate(certificate).mesh)
  book.take(successions)
  const says =
    since === 'now'
      ? book.judge(certificate, holder, wallMs)
      : book.admit(certificate, holder, wallMs)
  return { book, says }
}
