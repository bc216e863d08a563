/** The HTTPS transport to a remote node, on which the member signs each request. */
import { deadline, sleep } from '../../base/clock.ts'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import type { RootList } from '../../wire/trust/roots.ts'
import { signerOfSeed, type Signer } from '../../wire/core/signature.ts'
import { isRenewalDue, readCertificate, type Certificate } from '../../wire/trust/certificate.ts'
import {
  READ_ONLY_PROOF_SCOPE,
  CALL_PROOF_TTL_MS,
  BEARER_TOKEN_PREFIX,
  PROOF_AUTH_SCHEME,
  READ_PROOF_HEADER,
  signCallerProof,
  signingDigestOfCall,
  type CallerProof,
  type SignedScope,
} from '../../wire/trust/proof.ts'
import { httpsUrlOf } from '../../wire/trust/join-token.ts'
import { verifyJoinResponse } from '../../wire/trust/trust-state.ts'
import { printLines, type Context } from '../invocation/context.ts'
import type { HttpTarget, OutgoingCall, DaemonTransport } from './transport.ts'
import { LOGIN_HINTS } from './handshake.ts'
import { writeLogin, type StoredLogin } from './login-file.ts'
import {
  connectToFirstNode,
  renewAtFirstNode,
  type NodeConnection,
  type MemberIdentity,
} from './node-connection.ts'
import { fetchRenewedCertificate, saveRenewedCertificate } from './renew-login.ts'

const NONCE_BYTES = 8

/** The member's signing key and certificate. */
interface Member {
  readonly login: StoredLogin
  readonly signer: Signer
  readonly says: Certificate
}

/** How often a long-running command polls the other roots for a new leader. */
const LOOK_MS = 1_000
const LOOK_MS_MAX = 3_000
/** One command tries to renew its certificate at most this often. */
const RENEW_GAP_MS = 60_000
/** A failed renewal is reported if the certificate expires within this time. */
const WARNING_MS = 7 * 24 * 3600_000

export class SignedHttpsTransport implements DaemonTransport {
  readonly isHere = false
  readonly #context: Context
  readonly #lifetime = new AbortController()
  #member: Member
  #memberIdentity: MemberIdentity
  #nodeConnection: NodeConnection
  #renewal: { readonly done: Promise<void>; readonly atMs: number } | undefined
  /** Cached proof of identity, shared by all read-only requests. */
  #question: { readonly proof: string; readonly madeAtWallMs: number } | undefined

  private constructor(
    context: Context,
    member: Member,
    memberIdentity: MemberIdentity,
    nodeConnection: NodeConnection,
  ) {
    this.#context = context
    this.#member = member
    this.#memberIdentity = memberIdentity
    this.#nodeConnection = nodeConnection
    // Ignore the rejection that ends the leader polling loop on disposal.
    this.#followLeader().catch(() => undefined)
  }

  /**
   * Connects to `url`, or by default to the login's node or leading root. Throws MESH0120 if no node responds, MESH0112
   * if the server is not a node of the mesh, or the node's rejection.
   */
  static async open(
    context: Context,
    stored: StoredLogin,
    url: URL | undefined,
  ): Promise<SignedHttpsTransport> {
    const { clock, env } = context
    const signer = signerOfSeed(stored.seed)
    const urls = url
      ? [url]
      : [...new Set([stored.url, ...(stored.roots ?? [])])].map((one) => new URL(one))
    const login = (await renewIfExpired(context, stored, signer, urls)) ?? stored
    // Ignore write errors: the next command can renew the old login again.
    if (login !== stored) await saveRenewedCertificate(context, login).catch(() => undefined)
    const { trustState, says } = verifyJoinResponse(login, signer.peerId, clock.wallMs(), 'kept')
    const visitor = { clock, signer, trustState, certificate: login.certificate }
    const nodeConnection = await connectToFirstNode(visitor, urls, {
      signal: new AbortController().signal,
    })
    const roots = urlsOf(nodeConnection.roots)
    const areNew = roots.some((one) => login.roots?.includes(one) !== true)
    if (areNew && url === undefined && !env['MESH_TOKEN'])
      // Ignore write errors: the old login keeps working while its node is up.
      await writeLogin(env, { ...login, url: nodeConnection.url.origin, roots }).catch(
        () => undefined,
      )
    return new SignedHttpsTransport(context, { login, signer, says }, visitor, nodeConnection)
  }

  /** Switches to a newly elected leader and closes the old connections, which would otherwise hang. */
  async #followLeader(): Promise<void> {
    const { clock } = this.#context
    const { signal } = this.#lifetime
    while (this.#nodeConnection.roots !== undefined) {
      const { roots, leader, term } = this.#nodeConnection.roots
      await sleep(clock, LOOK_MS, signal)
      const others = urlsOf({ roots: roots.filter(({ name }) => name !== leader) }).map(
        (one) => new URL(one),
      )
      using limit = deadline(clock, LOOK_MS_MAX, () => new Error('no other root leads'), signal)
      const fits = (theirs: RootList | undefined): boolean => (theirs?.term ?? 0) > term
      const next = await connectToFirstNode(this.#memberIdentity, others, {
        fits,
        signal: limit.signal,
      }).catch(() => undefined)
      if (next === undefined) continue
      this.#nodeConnection.agent.destroy()
      this.#nodeConnection = next
    }
  }

  async renew(neededMs: number): Promise<void> {
    const { clock } = this.#context
    const now = {
      authority: this.#memberIdentity.trustState.authority,
      wallMs: clock.wallMs(),
      neededMs,
    }
    if (!isRenewalDue(this.#member.says, now)) return
    if (this.#renewal === undefined || clock.nowMs() - this.#renewal.atMs > RENEW_GAP_MS)
      this.#renewal = { done: this.#renew(), atMs: clock.nowMs() }
    await this.#renewal.done
  }

  /** Renews the member's certificate. On failure the old one stays in use. */
  async #renew(): Promise<void> {
    const { clock, stderr } = this.#context
    const { signer, says: before, login: old } = this.#member
    try {
      const login =
        (await renewIfExpired(this.#context, old, signer, [this.#nodeConnection.url])) ??
        (await fetchRenewedCertificate(this.#context, old, (asked) => this.#aim(asked)))
      const { trustState } = this.#memberIdentity
      trustState.take(login.successions)
      this.#member = {
        login,
        signer,
        says: trustState.judge(login.certificate, signer.peerId, clock.wallMs()),
      }
      this.#memberIdentity = { ...this.#memberIdentity, certificate: login.certificate }
      this.#question = undefined
      await saveRenewedCertificate(this.#context, login)
    } catch (error) {
      if (before.notAfterWallMs - clock.wallMs() > WARNING_MS) return
      const end = new Date(before.notAfterWallMs).toISOString()
      await printLines(stderr, [
        `warning: your login ends at ${end}, and was not renewed: ${messageOf(error)}`,
      ])
    }
  }

  async aim(asked: OutgoingCall): Promise<HttpTarget> {
    await this.renew(0)
    return this.#aim(asked)
  }

  #aim({ method, path, text, scope, isLong }: OutgoingCall): HttpTarget {
    const { agent, url } = this.#nodeConnection
    const isOrder = method !== 'GET'
    const proof = isOrder
      ? this.#prove(
          scope?.() ?? { subject: signingDigestOfCall({ verb: method, path, body: text }) },
          CALL_PROOF_TTL_MS,
        )
      : this.#questionProof()
    return {
      agent: isLong === true ? agent.forLongCalls : agent,
      host: url.hostname,
      headers: {
        host: url.host,
        authorization: `${PROOF_AUTH_SCHEME} ${proof}`,
        ...(isOrder ? { [READ_PROOF_HEADER]: this.#questionProof() } : {}),
      },
    }
  }

  /** Does nothing, because the server keeps its certificate across restarts. */
  async lookAgain(): Promise<void> {}

  pass(lifeMs: number, subject: CallerProof['subject']): string {
    return `${BEARER_TOKEN_PREFIX}${this.#prove({ subject }, lifeMs)}`
  }

  /** Signs a bearer token for this member, limited to the call with digest `subject` unless that is null. */
  #prove({ subject, nonce }: SignedScope, lifeMs: number): string {
    const { clock, random } = this.#context
    const { login, signer, says } = this.#member
    const proof: CallerProof = {
      v: 1,
      holder: signer.peerId,
      certificate: login.certificate,
      user: says.name,
      subject,
      nonce: nonce ?? new Uint8Array(random.bytes(NONCE_BYTES)),
      notAfterWallMs: clock.wallMs() + lifeMs,
    }
    return Buffer.from(signCallerProof(proof, signer)).toString('base64url')
  }

  #questionProof(): string {
    // The proof expires by the wall clock, which also advances while the machine is suspended.
    const wallMs = this.#context.clock.wallMs()
    if (
      this.#question === undefined ||
      wallMs - this.#question.madeAtWallMs > CALL_PROOF_TTL_MS / 2
    )
      this.#question = {
        proof: this.#prove({ subject: READ_ONLY_PROOF_SCOPE }, CALL_PROOF_TTL_MS),
        madeAtWallMs: wallMs,
      }
    return this.#question.proof
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort()
    this.#nodeConnection.agent.destroy()
  }
}

/** Returns the login with a new certificate if its own has expired, and otherwise undefined. */
async function renewIfExpired(
  { clock }: Context,
  login: StoredLogin,
  signer: Signer,
  urls: readonly URL[],
): Promise<StoredLogin | undefined> {
  const { certificate } = login
  const { name, notAfterWallMs } = readCertificate(certificate)
  if (clock.wallMs() <= notAfterWallMs) return undefined
  const { trustState } = verifyJoinResponse(login, signer.peerId, clock.wallMs(), 'kept')
  try {
    return {
      ...login,
      ...(await renewAtFirstNode({ clock, signer, trustState, certificate }, urls)),
    }
  } catch (error) {
    if (!hasCode(error, 'MESH0114')) throw error
    const freeing = `to keep your name, an operator frees it first: mesh nodes revoke ${name}, then mesh nodes forget ${name}`
    throw new MeshError('MESH0114', messageOf(error), { hints: [...LOGIN_HINTS, freeing] })
  }
}

const urlsOf = (list: Pick<RootList, 'roots'> | undefined): string[] =>
  list?.roots.flatMap(({ places }) => places.flatMap(httpsUrlOf)) ?? []
