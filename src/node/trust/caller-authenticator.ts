/**
 * Authenticates callers. The entry node knows its caller directly; nodes further up rely on the caller's signature
 * rather than on the nodes that forward the call.
 */
import { MeshError } from '../../base/errors.ts'
import type { Clock } from '../../base/clock.ts'
import type { Random } from '../../base/random.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import type { Signer } from '../../wire/core/signature.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import {
  READ_ONLY_PROOF_SCOPE,
  CALL_PROOF_TTL_MS,
  verifyProofSignature,
  signCallerProof,
  USER_CHARS_MAX,
  type CallerProof,
  type SignedScope,
} from '../../wire/trust/proof.ts'
import { hasPermission, type Role } from '../../wire/trust/roles.ts'
import type { TokenUse } from '../../wire/trust/token-use.ts'
import { isVisitorOf } from '../../wire/trust/user-names.ts'
import { NO_SUPPLY_TAG } from '../../wire/trust/reserved-tags.ts'
import type { PeerPermissions } from './peer-permissions.ts'

/** Lifetime of a submission's signature: a request may wait for its root as long as a job may wait for a node. */
export const SUBMISSION_SIGNATURE_TTL_MS = 30 * 24 * 3600_000
/** Maximum number of commands remembered for replay protection; the oldest is evicted. */
const SEEN_MAX = 100_000
const SHARED_ROLES: readonly Role[] = ['client']

/** Returns the name that the user of a node's private socket has in the mesh. */
export const localUserOf = (node: string): string => `${node}/local`

/** An authenticated member, or a user on a member's node. */
export interface Principal {
  /** User name: `ann`, or `ci-a/local` for a user of ci-a's socket. Names below `ann/` belong to ann. */
  readonly user: string
  /** Peer id of the member that the user belongs to; absent without a certificate. */
  readonly holder?: string | undefined
  readonly roles: readonly Role[]
  readonly tags: readonly string[]
  /** Set for a visitor, who may read all builds: the id of the rule or token that admitted them, in hex. */
  readonly grant?: string
}

/** The identity attached to a call. At least one of `principal` and `proof` is set. */
export interface Caller {
  /** The caller, if the call originated on this node. */
  readonly principal?: Principal
  /** The caller's signature, if the call was forwarded. */
  readonly proof?: Uint8Array<ArrayBuffer>
  /** The child that forwarded the call. */
  readonly via?: string
}

/**
 * The kind of call that a signature is checked for. A command (`order`) is accepted only once; a submission has an ID
 * and may be repeated. A signature limited to queries (`question`) is valid for neither.
 */
export type SignedCallKind = 'question' | 'order' | 'submission'

export interface CallerAuthenticatorDeps {
  readonly clock: Clock
  readonly random: Random
  readonly signer: Signer
  readonly name: string
  readonly trustState: TrustState | undefined
  readonly certificate: () => Uint8Array<ArrayBuffer> | undefined
  readonly standingOf: (peerId: string) => PeerPermissions | undefined
  readonly own: () => PeerPermissions
  readonly onTokenUse?: (use: TokenUse) => void
  /** Called for a member whose key has just signed a command or a submission. */
  readonly onPresent?: (member: { readonly certificate: Certificate }) => void
}

export class CallerAuthenticator {
  /** Returns whether a visitor's rule or token still exists. Set only at the leading root. */
  isGrantInForce: ((grant: string) => boolean) | undefined
  readonly #deps: CallerAuthenticatorDeps
  readonly #seen = new Map<Digest, number>()

  constructor(deps: CallerAuthenticatorDeps) {
    this.#deps = deps
  }

  /** The principal for users of this node's private socket. */
  get local(): Principal {
    return { ...this.node, user: localUserOf(this.#deps.name) }
  }
  /** The principal for users of the group-shared socket, limited to the client role. */
  get shared(): Principal {
    const { roles, ...node } = this.node
    return {
      ...node,
      user: `${this.#deps.name}/shared`,
      roles: roles.filter((role) => SHARED_ROLES.includes(role)),
    }
  }
  /** The principal for calls that this node makes on its own behalf. */
  get node(): Principal {
    const { roles, tags, certificate } = this.#deps.own()
    return {
      user: this.#deps.name,
      roles,
      tags,
      ...(certificate && { holder: certificate.holder }),
    }
  }

  /** Returns the caller's signature, or signs on its behalf if it has none. A null `subject` covers any call. */
  prove(
    { principal, proof, via }: Caller,
    { subject, nonce }: SignedScope,
    lifeMs = CALL_PROOF_TTL_MS,
  ): Uint8Array<ArrayBuffer> {
    if (proof !== undefined) return this.passOn(proof, via)
    if (principal === undefined) throw new Error('nobody asks')
    const { clock, random, signer, certificate } = this.#deps
    const said: CallerProof = {
      v: 1,
      holder: signer.peerId,
      certificate: certificate() ?? null,
      user: principal.user,
      subject,
      roles: [...principal.roles],
      nonce: new Uint8Array(
        principal.grant === undefined
          ? (nonce ?? random.bytes(8))
          : Buffer.from(principal.grant, 'hex'),
      ),
      notAfterWallMs: clock.wallMs() + lifeMs,
    }
    return signCallerProof(said, signer)
  }

  /** Repeats this node's signature of the subject, with its current certificate. Returns undefined for any other proof. */
  signAgain(
    proof: Uint8Array,
    { subject, nonce }: SignedScope,
  ): Uint8Array<ArrayBuffer> | undefined {
    const { signer, certificate } = this.#deps
    const said = verifyProofSignature(proof)
    if (said.holder !== signer.peerId || said.subject !== subject) return undefined
    return signCallerProof(
      { ...said, nonce: nonce ?? said.nonce, certificate: certificate() ?? null },
      signer,
    )
  }

  /**
   * Prepares a signature for forwarding. A caller without a certificate has the permissions of the child that admitted
   * it. Ancestors would assume this node's permissions instead, so this node re-signs with the reduced roles.
   */
  passOn(proof: Uint8Array<ArrayBuffer>, via: string | undefined): Uint8Array<ArrayBuffer> {
    const { standingOf, signer } = this.#deps
    if (via === undefined || standingOf(via)?.certificate === undefined) return proof
    const said = verifyProofSignature(proof)
    if (said.certificate !== null) return proof
    const { user, roles } = attenuated(this.#vouchedFor(said, via), said)
    const vouched: CallerProof = {
      ...said,
      holder: signer.peerId,
      user: user.slice(0, USER_CHARS_MAX),
      roles: [...roles],
    }
    return signCallerProof(vouched, signer)
  }

  /** Authenticates a call. Throws MESH0603 if the signature does not match, and the errors of `TrustState.admit`. */
  judge(caller: Caller, subject: Digest, purpose: SignedCallKind): Principal {
    if (caller.principal !== undefined) return caller.principal
    if (caller.proof === undefined) throw new MeshError('MESH0603', 'the call is not signed')
    const { said, principal, certificate } = this.identify(caller.proof, caller.via)
    const isForThis =
      said.subject === null ||
      said.subject === subject ||
      (said.subject === READ_ONLY_PROOF_SCOPE && purpose === 'question')
    if (!isForThis)
      throw new MeshError('MESH0603', `the signature of ${said.user} is for a different call`)
    if (purpose === 'order' && said.subject !== null) this.#takeOnce(caller.proof, said)
    // Tokens, and signatures that last longer, can be shown by others long after the key has made them.
    const isFresh =
      said.notAfterWallMs - this.#deps.clock.wallMs() <= CALL_PROOF_TTL_MS + CLOCK_SKEW_MS_MAX
    if (certificate && purpose !== 'question' && said.subject === subject && isFresh)
      this.#deps.onPresent?.({ certificate })
    return principal
  }

  /** Returns who signed a proof, without checking which call it covers. Throws if it is invalid or expired. */
  identify(
    proof: Uint8Array,
    via: string | undefined,
  ): {
    readonly said: CallerProof
    readonly principal: Principal
    readonly certificate: Certificate | undefined
  } {
    const { clock, trustState } = this.#deps
    const said = verifyProofSignature(proof)
    const nowWallMs = clock.wallMs()
    if (nowWallMs > said.notAfterWallMs + CLOCK_SKEW_MS_MAX)
      throw new MeshError('MESH0603', `the signature of ${said.user} has expired`)
    const certificate =
      said.certificate && trustState?.admit(said.certificate, said.holder, nowWallMs)
    const principal = certificate ? certified(said, certificate) : this.#vouchedFor(said, via)
    if (principal.grant !== undefined && this.isGrantInForce?.(principal.grant) === false)
      throw new MeshError(
        'MESH0603',
        `the rule or token that admitted ${said.user} is no longer in force`,
        { hints: ['log in again'] },
      )
    if (said.subject === null) {
      const notAfterWallMs = Math.min(
        said.notAfterWallMs,
        (certificate && trustState?.endOf(certificate)) ?? Infinity,
      )
      this.noteTokenUse({ kind: 'bearer', user: said.user, notAfterWallMs })
    }
    return { said, principal: attenuated(principal, said), certificate: certificate ?? undefined }
  }

  /** Records that a token was accepted, for the warning before its expiry. */
  noteTokenUse(use: TokenUse): void {
    this.#deps.onTokenUse?.(use)
  }

  /** A caller without a certificate gets the roles of the child node that forwarded the call, and its name as prefix. */
  #vouchedFor({ user, holder }: CallerProof, via: string | undefined): Principal {
    const permissions = via === undefined ? undefined : this.#deps.standingOf(via)
    if (permissions === undefined)
      throw new MeshError('MESH0603', `${user} (${holder}) shows no certificate of this mesh`)
    const { roles, certificate } = permissions
    // The tag is not passed up with such a call, so a member could shed it by leaving out its certificate.
    const tags = certificate?.tags.includes(NO_SUPPLY_TAG) ? [NO_SUPPLY_TAG] : []
    if (tags.length > 0 && !hasPermission(roles, 'relay'))
      throw new MeshError('MESH0603', `${user} (${holder}) shows no certificate of this mesh`)
    return {
      user: certificate === undefined ? user : `${certificate.name}/${user}`,
      roles,
      tags,
      ...(certificate && { holder: certificate.holder }),
    }
  }

  /** Rejects a replayed command. */
  #takeOnce(proof: Uint8Array, { user, notAfterWallMs }: CallerProof): void {
    const nowWallMs = this.#deps.clock.wallMs()
    for (const [digest, untilWallMs] of this.#seen) {
      if (untilWallMs >= nowWallMs && this.#seen.size < SEEN_MAX) break
      this.#seen.delete(digest)
    }
    const digest = sha256(proof)
    if (this.#seen.has(digest))
      throw new MeshError('MESH0603', `this command of ${user} was already executed`)
    this.#seen.set(digest, notAfterWallMs + CLOCK_SKEW_MS_MAX)
  }
}

const attenuated = (principal: Principal, { roles }: CallerProof): Principal => ({
  ...principal,
  roles: principal.roles.filter((role) => roles?.includes(role) ?? true),
})

function certified(
  { user, nonce }: CallerProof,
  { name, holder, roles, tags }: Certificate,
): Principal {
  if (isVisitorOf({ name, roles }, user))
    return { user, holder, roles, tags, grant: Buffer.from(nonce).toString('hex') }
  // Only relays may sign for any `NAME/…` user: others could invent users to get more than their fair share.
  const isKnown = hasPermission(roles, 'relay')
    ? user === name || user.startsWith(`${name}/`)
    : [name, `${name}/local`, `${name}/shared`].includes(user)
  if (isKnown) return { user, holder, roles, tags }
  throw new MeshError('MESH0603', `${name} asks in the name of ${user}`)
}
