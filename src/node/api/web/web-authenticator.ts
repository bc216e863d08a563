/**
 * Authentication over TCP: members sign each call, scripts send a bearer token, browsers send the cookie from a login
 * link, and local scripts use a token file that only the node's user can read.
 */
import { timingSafeEqual } from 'node:crypto'
import type { IncomingHttpHeaders, IncomingMessage } from 'node:http'
import { join } from 'node:path'
import { MeshError } from '../../../base/errors.ts'
import type { Random } from '../../../base/random.ts'
import { parseWith } from '../../../wire/codec/cbor.ts'
import { sha256, type Digest } from '../../../wire/core/digest.ts'
import {
  READ_ONLY_PROOF_SCOPE,
  BEARER_TOKEN_PREFIX,
  PROOF_AUTH_SCHEME,
  READ_PROOF_HEADER,
} from '../../../wire/trust/proof.ts'
import { writePrivate } from '../../../io/fs/private-file.ts'
import type {
  Caller,
  CallerAuthenticator,
  Principal,
  SignedCallKind,
} from '../../trust/caller-authenticator.ts'
import type { BrowserSessions } from './sessions.ts'
import { AUTHORIZATION_CHARS_MAX, BrowserLoginRequest } from '../../../wire/api/logins.ts'

/** Name of the token file beside node.json, regenerated at each startup. */
const BEARER_FILE = 'bearer'

type Shown = Pick<IncomingMessage, 'headers'>

export interface WebAuthenticatorDeps {
  readonly authenticator: CallerAuthenticator
  readonly sessions: BrowserSessions
  readonly random: Random
}

/** Generates the bearer token for this user's scripts, and writes it to its file. */
export async function openWebAuthenticator(
  deps: WebAuthenticatorDeps,
  options: { readonly directory: string },
): Promise<WebAuthenticator> {
  const bearer = Buffer.from(deps.random.bytes(32)).toString('base64url')
  await writePrivate(options.directory, BEARER_FILE, `${bearer}\n`)
  return new WebAuthenticator(deps, bearer)
}

export const bearerTokenPath = (directory: string): string => join(directory, BEARER_FILE)

/** Pattern of an Authorization header with a signed proof, in mesh's own scheme or as a bearer token. */
const PROOF = new RegExp(
  `^(?:${PROOF_AUTH_SCHEME} +|Bearer +${BEARER_TOKEN_PREFIX})([\\w-]+)$`,
  'i',
)

export class WebAuthenticator {
  readonly #deps: WebAuthenticatorDeps
  readonly #bearer: Digest

  constructor(deps: WebAuthenticatorDeps, bearer: string) {
    this.#deps = deps
    this.#bearer = sha256(bearer)
  }

  /** Returns whether the request has user credentials, as opposed to a node's blob token. */
  isUser({ headers }: Shown): boolean {
    return this.#find(headers) !== undefined
  }

  /** Returns the caller's user name before the body is read. Throws MESH0603 without valid credentials. */
  admit(shown: Shown): string {
    return this.#principalOf(shown)?.user ?? ''
  }

  #principalOf({ headers }: Shown): Principal | undefined {
    const { proof, principal } = this.#shownIn(headers)
    return proof === undefined
      ? principal
      : this.#deps.authenticator.identify(proof, undefined).principal
  }

  /** Returns whether the caller is a member. Visitors are not. */
  isMember(shown: Shown): boolean {
    const principal = this.verified(shown)
    return principal !== undefined && principal.grant === undefined
  }

  /** Returns the caller, or undefined without valid credentials. */
  verified(shown: Shown): Principal | undefined {
    try {
      return this.#principalOf(shown)
    } catch (error) {
      if (error instanceof MeshError) return undefined
      throw error
    }
  }

  /** Authenticates the caller, whose signature must cover `subject`. Throws MESH0603 or as `CallerAuthenticator.judge`. */
  askerOf({ headers }: Shown, subject: Digest, purpose: SignedCallKind): Caller {
    const shown = this.#shownIn(headers)
    // Verify the proof on every call, so that revoking a member also ends their logins.
    return shown.proof === undefined
      ? shown
      : { ...shown, principal: this.#deps.authenticator.judge(shown, subject, purpose) }
  }

  #find({ authorization = '', cookie }: IncomingHttpHeaders): Caller | undefined {
    if (authorization === '' && cookie === undefined) return undefined
    return this.callerOf(authorization) ?? this.#deps.sessions.find(cookie)
  }

  /** Returns the caller that an Authorization header claims, without verifying its proof. */
  callerOf(header: string): Caller | undefined {
    const bearer = bearerTokenIn(header)
    const proof = PROOF.exec(bearer === undefined ? header : `Bearer ${bearer}`)?.[1]
    if (proof !== undefined) return { proof: decodeProof(proof) }
    if (bearer !== undefined && isEqual(sha256(bearer), this.#bearer))
      return { principal: this.#deps.authenticator.local }
    return undefined
  }

  #shownIn(headers: IncomingHttpHeaders): Caller {
    if ((headers.authorization ?? '').length > AUTHORIZATION_CHARS_MAX)
      throw new MeshError('MESH0603', 'the header authorization is too long')
    const shown = this.#find(headers)
    if (shown !== undefined) return shown
    const message = headers.authorization
      ? 'the token in the header authorization is not known here'
      : 'over TCP this requires a login'
    throw new MeshError('MESH0603', message, {
      hints: [
        'in a browser: mesh dashboard',
        'for scripts: mesh token pass',
        ...(headers.authorization
          ? [
              'a token made with --cache counts only for that cache; that of mesh.nix reads no logs and uploads nothing',
            ]
          : []),
        'on this machine: the file "bearer" beside node.json, or the unix socket',
      ],
    })
  }

  /** Returns the caller for the reads that follow a command. The client signs these reads separately. */
  reading({ headers }: Shown, by: Caller): Caller {
    const text = headers[READ_PROOF_HEADER]
    if (by.proof === undefined || typeof text !== 'string') return by
    return { ...by, proof: decodeProof(text) }
  }

  /** Returns the caller for a browser login. Browsers cannot sign, so remote users pass a token. Throws MESH0210. */
  lasting(by: Caller, body: unknown): Caller {
    if (by.proof === undefined) return by
    const { pass } = parseWith(BrowserLoginRequest, body, 'login of a browser')
    const proof = decodeProof(pass.replace(BEARER_TOKEN_PREFIX, ''))
    this.#deps.authenticator.judge({ proof }, READ_ONLY_PROOF_SCOPE, 'question')
    return { proof }
  }
}

/** Extracts a token from Bearer auth, or from the Basic auth password for clients such as Nix. */
export function bearerTokenIn(authorization: string): string | undefined {
  const [, basic] = /^Basic +([\w+/]+=*)$/i.exec(authorization) ?? []
  if (basic === undefined) return /^Bearer +(\S+)$/i.exec(authorization)?.[1]
  return Buffer.from(basic, 'base64')
    .toString('latin1')
    .replace(/^[^:]*:/, '')
}

const decodeProof = (text: string): Uint8Array<ArrayBuffer> =>
  new Uint8Array(Buffer.from(text, 'base64url'))

const isEqual = (a: Digest, b: Digest): boolean => timingSafeEqual(Buffer.from(a), Buffer.from(b))
