/** A node of the mesh over HTTPS, asked by a member that signs each question. */
import { connectReason } from '../../base/connect-reason.ts'
import { hasCode, MeshError } from '../../base/errors.ts'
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
import { openJoined } from '../../wire/trust/trust-book.ts'
import type { Context } from '../invocation/context.ts'
import type { Aim, Asked, Route } from './route.ts'
import { meet, THROUGH_PROXIES } from './greet.ts'
import type { Login } from './login-file.ts'
import { TlsAgent } from './tls-agent.ts'

const NONCE_BYTES = 8

/** Who signs, and with what right. */
interface Member {
  readonly login: Login
  readonly signer: Signer
  readonly says: Certificate
}

export class MemberRoute implements Route {
  readonly isHere = false
  readonly #context: Context
  readonly #url: URL
  readonly #agent: TlsAgent
  readonly #member: Member
  /** For all that only reads. */
  #question: { readonly proof: string; readonly madeAtMs: number } | undefined

  private constructor(context: Context, url: URL, agent: TlsAgent, member: Member) {
    this.#context = context
    this.#url = url
    this.#agent = agent
    this.#member = member
  }

  /**
   * Throws MESH0120 where nobody answers, MESH0112 for a server that is no node of the mesh, and what the node
   * refuses with.
   */
  static async open(context: Context, login: Login, url: URL): Promise<MemberRoute> {
    const { clock } = context
    const signer = signerOfSeed(login.seed)
    const { book, says } = openJoined(login, signer.peerId, clock.wallMs(), 'kept')
    const agent = new TlsAgent(context, url)
    try {
      await meet({ clock, agent, url, signer }, { book, certificate: login.certificate })
    } catch (error) {
      agent.destroy()
      throw unreachable(error, url)
    }
    return new MemberRoute(context, url, agent, { login, signer, says })
  }

  async aim({ method, path, text, subject }: Asked): Promise<Aim> {
    const isOrder = method !== 'GET'
    const proof = isOrder
      ? this.#prove(subject?.() ?? subjectOfCall({ verb: method, path, body: text }), CALL_MS)
      : this.#questionProof()
    return {
      agent: this.#agent,
      host: this.#url.hostname,
      headers: {
        host: this.#url.host,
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
    this.#agent.destroy()
  }
}

/** Says where nobody answered, or somebody who is no node. */
export function unreachable(error: unknown, url: URL): unknown {
  const refusal = error instanceof Error && 'code' in error ? String(error.code) : ''
  if (refusal.startsWith('ERR_SSL_'))
    return new MeshError(
      'MESH0120',
      `${url.host} is no node of a mesh: it does not speak TLS as nodes do (${refusal})`,
      { hints: [THROUGH_PROXIES], cause: error },
    )
  const isUnreachable = hasCode(
    error,
    'ECONNREFUSED',
    'ECONNRESET',
    'EHOSTUNREACH',
    'ENETUNREACH',
    'ENOTFOUND',
    'EAI_AGAIN',
    'ETIMEDOUT',
    'EPROTO',
  )
  if (!isUnreachable) return error
  return new MeshError('MESH0120', `no node answers: ${connectReason(error, url.href)}`, {
    where: url.origin,
    hints: [
      'its port is that of mesh-node --http, which has to listen for other machines: --http :7420',
    ],
    cause: error,
  })
}
