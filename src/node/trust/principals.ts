/**
 * Who asks. At the door where a question comes in that is plain; whoever answers it further up goes by the
 * asker's signature under it, and takes no node's word for it.
 */
import { MeshError } from '../../base/errors.ts'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import type { TrustBook } from '../../wire/trust/trust-book.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { SKEW_MS } from '../../wire/trust/greeting.ts'
import {
  ANY_QUESTION,
  CALL_MS,
  openProof,
  signProof,
  USER_CHARS_MAX,
  type Proof,
} from '../../wire/trust/proof.ts'
import { may, type Role } from '../../wire/trust/roles.ts'
import type { Standing } from './standing.ts'

/** A request may wait for its root for as long as a job may wait for a node. */
export const REQUEST_MS = 30 * 24 * 3600_000
/** Orders that were taken lately; of more the oldest could be said once more. */
const SEEN_MAX = 100_000
const SHARED_ROLES: readonly Role[] = ['client']

/** A member, or somebody at a node of the mesh. */
export interface Principal {
  /** `ann`, or `ci-a/local` for who uses the socket of ci-a. What ann's node does belongs to ann. */
  readonly user: string
  /** The key of the member with that name; absent without a certificate. */
  readonly holder?: string | undefined
  readonly roles: readonly Role[]
  readonly tags: readonly string[]
}

/** What is known of the asker where a question is passed on or answered: at least one of the two. */
export interface Caller {
  /** At the node where it was asked. */
  readonly principal?: Principal
  /** The asker's own signature, from elsewhere. */
  readonly proof?: Uint8Array<ArrayBuffer>
  /** The child that passed it on. */
  readonly via?: string
}

/**
 * An order is obeyed once. A submission may come again, since it has an id; what is good for questions alone is
 * good for neither.
 */
export type Purpose = 'question' | 'order' | 'submission'

export interface PrincipalsDeps {
  readonly clock: Clock
  readonly random: Random
  readonly signer: Signer
  readonly name: string
  readonly book: TrustBook | undefined
  readonly certificate: () => Uint8Array<ArrayBuffer> | undefined
  /** Of a child that is connected. */
  readonly standingOf: (peerId: string) => Standing | undefined
  /** What this node may do itself. */
  readonly own: () => Standing
}

export class Principals {
  readonly #deps: PrincipalsDeps
  readonly #seen = new Map<Digest, number>()

  constructor(deps: PrincipalsDeps) {
    this.#deps = deps
  }

  /** Who uses this node's own socket. */
  get local(): Principal {
    return { ...this.node, user: `${this.#deps.name}/local` }
  }
  /** Who uses the socket that it shares with a group: a client, whatever this node may do. */
  get shared(): Principal {
    const { roles, ...node } = this.node
    return {
      ...node,
      user: `${this.#deps.name}/shared`,
      roles: roles.filter((role) => SHARED_ROLES.includes(role)),
    }
  }
  /** This node itself. */
  get node(): Principal {
    const { roles, tags, certificate } = this.#deps.own()
    return {
      user: this.#deps.name,
      roles,
      tags,
      ...(certificate && { holder: certificate.holder }),
    }
  }

  /** The asker's signature; where it has none of its own, this node's for it. Null: whatever it may ask. */
  prove(
    { principal, proof, via }: Caller,
    subject: Digest | null,
    lifeMs = CALL_MS,
  ): Uint8Array<ArrayBuffer> {
    if (proof !== undefined) return this.passOn(proof, via)
    if (principal === undefined) throw new Error('nobody asks')
    const { clock, random, signer, certificate } = this.#deps
    const said: Proof = {
      v: 1,
      holder: signer.peerId,
      certificate: certificate() ?? null,
      user: principal.user,
      subject,
      roles: [...principal.roles],
      nonce: new Uint8Array(random.bytes(8)),
      notAfterWallMs: clock.wallMs() + lifeMs,
    }
    return signProof(said, signer)
  }

  /**
   * A signature as it goes on from here. Without a certificate one may do what the child may that lets one in. Those
   * above do not know that child, and would go by what this node may: so this node says by how much it is less.
   */
  passOn(proof: Uint8Array<ArrayBuffer>, via: string | undefined): Uint8Array<ArrayBuffer> {
    const { standingOf, signer } = this.#deps
    if (via === undefined || standingOf(via)?.certificate === undefined) return proof
    const said = openProof(proof)
    if (said.certificate !== null) return proof
    const { user, roles } = attenuated(this.#vouchedFor(said, via), said)
    const vouched: Proof = {
      ...said,
      holder: signer.peerId,
      user: user.slice(0, USER_CHARS_MAX),
      roles: [...roles],
    }
    return signProof(vouched, signer)
  }

  /** Throws MESH0603 for a signature that does not match, and the errors of `TrustBook.admit`. */
  judge(asker: Caller, subject: Digest, purpose: Purpose): Principal {
    if (asker.principal !== undefined) return asker.principal
    if (asker.proof === undefined) throw new MeshError('MESH0603', 'the call is not signed')
    const { said, principal } = this.identify(asker.proof, asker.via)
    const isForThis =
      said.subject === null ||
      said.subject === subject ||
      (said.subject === ANY_QUESTION && purpose === 'question')
    if (!isForThis)
      throw new MeshError('MESH0603', `the signature of ${said.user} is for a different call`)
    if (purpose === 'order' && said.subject !== null) this.#takeOnce(asker.proof, said)
    return principal
  }

  /** Who has signed, whatever it is. Throws as `judge` does. */
  identify(
    proof: Uint8Array,
    via: string | undefined,
  ): { readonly said: Proof; readonly principal: Principal } {
    const { clock, book } = this.#deps
    const said = openProof(proof)
    const nowWallMs = clock.wallMs()
    if (nowWallMs > said.notAfterWallMs + SKEW_MS)
      throw new MeshError('MESH0603', `the signature of ${said.user} has expired`)
    const principal =
      said.certificate === null || book === undefined
        ? this.#vouchedFor(said, via)
        : certified(said, book.admit(said.certificate, said.holder, nowWallMs))
    return { said, principal: attenuated(principal, said) }
  }

  /** Without a certificate somebody may do what the child may that lets it in, and has a name below that one's. */
  #vouchedFor({ user, holder }: Proof, via: string | undefined): Principal {
    const standing = via === undefined ? undefined : this.#deps.standingOf(via)
    if (standing === undefined)
      throw new MeshError('MESH0603', `${user} (${holder}) shows no certificate of this mesh`)
    const { roles, certificate } = standing
    return {
      user: certificate === undefined ? user : `${certificate.name}/${user}`,
      roles,
      tags: [],
      ...(certificate && { holder: certificate.holder }),
    }
  }

  /** An order that somebody on the way has kept is not obeyed again. */
  #takeOnce(proof: Uint8Array, { user, notAfterWallMs }: Proof): void {
    const nowWallMs = this.#deps.clock.wallMs()
    for (const [digest, untilWallMs] of this.#seen) {
      if (untilWallMs >= nowWallMs && this.#seen.size < SEEN_MAX) break
      this.#seen.delete(digest)
    }
    const digest = sha256(proof)
    if (this.#seen.has(digest))
      throw new MeshError('MESH0603', `this command of ${user} was already executed`)
    this.#seen.set(digest, notAfterWallMs + SKEW_MS)
  }
}

const attenuated = (principal: Principal, { roles }: Proof): Principal => ({
  ...principal,
  roles: principal.roles.filter((role) => roles?.includes(role) ?? true),
})

function certified({ user }: Proof, { name, holder, roles, tags }: Certificate): Principal {
  // Each user has turns of its own: a node that speaks for nobody else knows those at its sockets, and no more.
  const isKnown = may(roles, 'relay')
    ? user === name || user.startsWith(`${name}/`)
    : [name, `${name}/local`, `${name}/shared`].includes(user)
  if (isKnown) return { user, holder, roles, tags }
  throw new MeshError('MESH0603', `${name} asks in the name of ${user}`)
}
