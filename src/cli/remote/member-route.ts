/** A node of the mesh over HTTPS, asked by a member that signs each question. */
import { deadline, sleep } from '../../base/clock.ts'
import type { RootList } from '../../wire/roots.ts'
import { signerOfSeed, type Signer } from '../../wire/signature.ts'
import type { Certificate } from '../../wire/trust/certificate.ts'
import {
  ANY_QUESTION,
  CALL_MS,
  PASS_PREFIX,
  PROOF_SCHEME,
  QUESTION_HEADER,
  signProof,
  subjectOfCall,
  type Proof,
} from '../../wire/trust/proof.ts'
import { httpsUrlOf } from '../../wire/trust/join-token.ts'
import { openJoined } from '../../wire/trust/trust-book.ts'
import type { Context } from '../invocation/context.ts'
import type { Aim, Asked, Route } from './route.ts'
import { writeLogin, type Login } from './login-file.ts'
import { meetFirst, type Meeting, type Visitor } from './meeting.ts'

const NONCE_BYTES = 8

/** Who signs, and with what right. */
interface Member {
  readonly login: Login
  readonly signer: Signer
  readonly says: Certificate
}

/** A command that runs for long asks the other roots this often whether one of them leads now. */
const LOOK_MS = 1_000
const LOOK_MS_MAX = 3_000

export class MemberRoute implements Route {
  readonly isHere = false
  readonly #context: Context
  readonly #member: Member
  readonly #visitor: Visitor
  readonly #lifetime = new AbortController()
  #met: Meeting
  /** For all that only reads. */
  #question: { readonly proof: string; readonly madeAtMs: number } | undefined

  private constructor(context: Context, member: Member, visitor: Visitor, met: Meeting) {
    this.#context = context
    this.#member = member
    this.#visitor = visitor
    this.#met = met
    // The loop ends by the abort.
    this.#followLeader().catch(() => undefined)
  }

  /**
   * Without a URL it asks the node of the login, or whichever of its roots leads. Throws MESH0120 where nobody answers,
   * MESH0112 for a server that is no node of the mesh, and what the node refuses with.
   */
  static async open(context: Context, login: Login, url: URL | undefined): Promise<MemberRoute> {
    const { clock, env } = context
    const signer = signerOfSeed(login.seed)
    const { book, says } = openJoined(login, signer.peerId, clock.wallMs(), 'kept')
    const visitor = { clock, signer, book, certificate: login.certificate }
    const urls = url
      ? [url]
      : [...new Set([login.url, ...(login.roots ?? [])])].map((one) => new URL(one))
    const met = await meetFirst(visitor, urls, { signal: new AbortController().signal })
    const roots = urlsOf(met.roots)
    const areNew = roots.some((one) => login.roots?.includes(one) !== true)
    if (areNew && url === undefined && !env['MESH_TOKEN'])
      // A login that cannot be written works as long as its node does.
      await writeLogin(env, { ...login, url: met.url.origin, roots }).catch(() => undefined)
    return new MemberRoute(context, { login, signer, says }, visitor, met)
  }

  /** The connections to a dead leader would stay silent, so they are ended once another root leads. */
  async #followLeader(): Promise<void> {
    const { clock } = this.#context
    const { signal } = this.#lifetime
    while (this.#met.roots !== undefined) {
      const { roots, leader, term } = this.#met.roots
      await sleep(clock, LOOK_MS, signal)
      const others = urlsOf({ roots: roots.filter(({ name }) => name !== leader) }).map(
        (one) => new URL(one),
      )
      using limit = deadline(clock, LOOK_MS_MAX, () => new Error('no other root leads'), signal)
      const fits = (theirs: RootList | undefined): boolean => (theirs?.term ?? 0) > term
      const next = await meetFirst(this.#visitor, others, { fits, signal: limit.signal }).catch(
        () => undefined,
      )
      if (next === undefined) continue
      this.#met.agent.destroy()
      this.#met = next
    }
  }

  async aim({ method, path, text, subject }: Asked): Promise<Aim> {
    const { agent, url } = this.#met
    const isOrder = method !== 'GET'
    const proof = isOrder
      ? this.#prove(subject?.() ?? subjectOfCall({ verb: method, path, body: text }), CALL_MS)
      : this.#questionProof()
    return {
      agent,
      host: url.hostname,
      headers: {
        host: url.host,
        authorization: `${PROOF_SCHEME} ${proof}`,
        ...(isOrder ? { [QUESTION_HEADER]: this.#questionProof() } : {}),
      },
    }
  }

  /** The server keeps its certificate over a restart. */
  async lookAgain(): Promise<void> {}

  pass(lifeMs: number, subject: Proof['subject']): string {
    return `${PASS_PREFIX}${this.#prove(subject, lifeMs)}`
  }

  /** What whoever shows it may ask in this member's name: `subject`, or anything where that is null. */
  #prove(subject: Proof['subject'], lifeMs: number): string {
    const { clock, random } = this.#context
    const { login, signer, says } = this.#member
    const proof: Proof = {
      v: 1,
      holder: signer.peerId,
      certificate: login.certificate,
      user: says.name,
      subject,
      nonce: new Uint8Array(random.bytes(NONCE_BYTES)),
      notAfterWallMs: clock.wallMs() + lifeMs,
    }
    return Buffer.from(signProof(proof, signer)).toString('base64url')
  }

  #questionProof(): string {
    const nowMs = this.#context.clock.nowMs()
    if (this.#question === undefined || nowMs - this.#question.madeAtMs > CALL_MS / 2)
      this.#question = { proof: this.#prove(ANY_QUESTION, CALL_MS), madeAtMs: nowMs }
    return this.#question.proof
  }

  [Symbol.dispose](): void {
    this.#lifetime.abort()
    this.#met.agent.destroy()
  }
}

const urlsOf = (list: Pick<RootList, 'roots'> | undefined): string[] =>
  list?.roots.flatMap(({ places }) => places.flatMap(httpsUrlOf)) ?? []
