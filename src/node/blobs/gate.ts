/**
 * Access control for reading blobs over TCP. Local clients pass, and api/public-access.ts checks their user. Other nodes need TLS and a token, their
 * clients also a delegation, and `--http-open` allows anyone.
 */
import type { IncomingMessage } from 'node:http'
import type { Socket } from 'node:net'
import { TLSSocket } from 'node:tls'
import { deadline, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { raceWithAbort } from '../../base/or-aborted.ts'
import { BoundedMap } from '../../base/bounded-map.ts'
import { verifyAccessToken, type AccessToken } from '../../wire/trust/access-token.ts'
import { sha256, type Digest } from '../../wire/core/digest.ts'
import { CLOCK_SKEW_MS_MAX } from '../../wire/trust/handshake.ts'
import { hasPermission, OPERATIONS, type OperationName } from '../../wire/trust/roles.ts'
import { isLocalConnection } from '../trust/local-peer.ts'
import type { AccessTokenSource } from './tokens.ts'
import {
  DELEGATION_HEADER,
  verifyDelegation,
  type Delegation,
} from '../../wire/trust/delegation.ts'

/** How long requests wait after startup for this node to learn the token issuer. */
const FIRST_MS = 5_000
const TOKENS_MAX = 8_192

interface Refusal {
  readonly status: 401 | 403 | 421
  readonly text: string
  readonly headers: Readonly<Record<string, string>>
}

interface Connection {
  readonly certificate: Digest | undefined
  /** The last delegation whose signature was verified. */
  delegation?: { readonly encoded: string; readonly terms: Delegation }
  /** Peer IDs from the tokens presented on this connection. */
  readonly holders: Set<string>
}

export class BlobAccessGate {
  readonly #clock: Clock
  readonly #tokens: Pick<AccessTokenSource, 'issuer' | 'first'>
  readonly #isRevoked: (peerId: string) => boolean
  readonly isOpen: boolean
  readonly #peerId: string
  /** Promise shared by all requests that wait for the token issuer to be known. */
  #starting: Promise<void> | undefined
  readonly #signed = new BoundedMap<string, AccessToken>(TOKENS_MAX)
  readonly #connections = new Map<TLSSocket, Connection>()

  constructor(
    deps: {
      readonly clock: Clock
      /** This node's own tokens. Only tokens from the same issuer are accepted. */
      readonly tokens: Pick<AccessTokenSource, 'issuer' | 'first'>
      readonly isRevoked: (peerId: string) => boolean
    },
    options: { readonly isOpen: boolean; readonly peerId: string },
  ) {
    this.#clock = deps.clock
    this.#tokens = deps.tokens
    this.#isRevoked = deps.isRevoked
    this.isOpen = options.isOpen
    this.#peerId = options.peerId
  }

  /** Returns the reason to reject the request, or undefined if the request is allowed. */
  async refusal(request: IncomingMessage): Promise<Refusal | undefined> {
    const { socket, headers, url = '' } = request
    if (this.isOpen) return undefined
    if (DELEGATION_HEADER in headers && url.startsWith('/cas/')) {
      const verdict = await this.delegationOf(request)
      return 'status' in verdict ? verdict : undefined
    }
    if (socket instanceof TLSSocket) {
      const operation = url.startsWith('/ac/') ? 'readResults' : 'readBlobs'
      return this.#refusalOfToken(socket, headers.authorization, operation)
    }
    if (isLocalConnection(socket)) return undefined
    return {
      status: 421,
      text: 'plain HTTP is served only to this machine; nodes of the mesh use https on the same port. To let everybody read: mesh-node --http-open, or open = true in [http]',
      headers: {},
    }
  }

  /** Authenticates the client of a node, even if blobs are open to all. */
  async delegationOf({ socket, headers }: IncomingMessage): Promise<Delegation | Refusal> {
    const token = bearerOf(headers.authorization)
    const encoded = headers[DELEGATION_HEADER]
    if (!(socket instanceof TLSSocket) || token === undefined || typeof encoded !== 'string')
      return unauthorized('Bearer', "a client needs TLS, its node's token and a delegation")
    try {
      if (this.#tokens.issuer === undefined) await (this.#starting ??= this.#awaitFirstToken())
      return this.#judgeDelegation(encoded, this.#verified(token), this.#connectionOf(socket))
    } catch (error) {
      return invalidToken(error)
    }
  }

  #judgeDelegation(
    encoded: string,
    { holder, via }: AccessToken,
    connection: Connection,
  ): Delegation {
    if (connection.delegation?.encoded !== encoded)
      connection.delegation = { encoded, terms: verifyDelegation(encoded) }
    const { terms } = connection.delegation
    if (terms.issuer !== holder)
      throw new MeshError(
        'MESH0603',
        `the delegation is from ${terms.issuer}, but the token is for ${holder}`,
      )
    if (terms.audience !== this.#peerId)
      throw new MeshError('MESH0603', `the delegation is for another node, ${terms.audience}`)
    if (this.#clock.wallMs() > terms.notAfterWallMs + CLOCK_SKEW_MS_MAX)
      throw new MeshError(
        'MESH0603',
        `the delegation expired at ${new Date(terms.notAfterWallMs).toISOString()}`,
      )
    this.#bind(connection, [holder, via, terms.member])
    return terms
  }

  /** Closes the connections of a revoked node, and of nodes that got their token through it. */
  cut(peerId: string): void {
    for (const [socket, { holders }] of this.#connections) if (holders.has(peerId)) socket.destroy()
  }

  async #refusalOfToken(
    socket: TLSSocket,
    authorization: string | undefined,
    operation: OperationName,
  ): Promise<Refusal | undefined> {
    const token = bearerOf(authorization)
    if (token === undefined) return unauthorized('Bearer', 'nodes of the mesh must send a token')
    try {
      if (this.#tokens.issuer === undefined) await (this.#starting ??= this.#awaitFirstToken())
      const { roles, holder } = this.#judge(token, socket)
      if (hasPermission(roles, operation)) return undefined
      const text = `${holder} may not ${OPERATIONS[operation].text}: its roles are ${roles.join(', ')}`
      return { status: 403, text, headers: {} }
    } catch (error) {
      return invalidToken(error)
    }
  }

  /** Waits for this node's first access token, which names the trusted issuer. Throws MESH0603 on timeout. */
  async #awaitFirstToken(): Promise<void> {
    const reason = 'this node does not know the token issuer yet: no coordinator has answered'
    using limit = deadline(this.#clock, FIRST_MS, () => new MeshError('MESH0603', reason))
    try {
      await raceWithAbort(this.#tokens.first, limit.signal)
    } finally {
      this.#starting = undefined
    }
  }

  /** Validates a token. Throws MESH0210 if it is malformed, MESH0603 if it is not accepted here. */
  #judge(token: string, socket: TLSSocket): AccessToken {
    const said = this.#verified(token)
    const { holder, via, certificate } = said
    const connection = this.#connectionOf(socket)
    if (connection.certificate !== certificate)
      throw new MeshError('MESH0603', `the token is for ${holder}, who has another certificate`)
    this.#bind(connection, [holder, via])
    return said
  }

  /** Throws MESH0113 if one of the peers is revoked. A later revocation closes the connection. */
  #bind({ holders }: Connection, peerIds: readonly (string | undefined)[]): void {
    for (const peerId of peerIds.filter((one) => one !== undefined)) {
      if (this.#isRevoked(peerId)) throw new MeshError('MESH0113', `${peerId} was revoked`)
      holders.add(peerId)
    }
  }

  #verified(token: string): AccessToken {
    const said = this.#open(token)
    const { issuer, notAfterWallMs } = said
    const expected = this.#tokens.issuer
    if (issuer !== expected)
      throw new MeshError(
        'MESH0603',
        `the token is from ${issuer}, this node takes those of ${expected}`,
      )
    if (this.#clock.wallMs() > notAfterWallMs + CLOCK_SKEW_MS_MAX)
      throw new MeshError(
        'MESH0603',
        `the token expired at ${new Date(notAfterWallMs).toISOString()}, by the clock of its issuer`,
      )
    return said
  }

  #open(token: string): AccessToken {
    const known = this.#signed.get(token)
    if (known !== undefined) return known
    const said = verifyAccessToken(token)
    // Do not cache tokens from other issuers: they could evict valid tokens.
    if (said.issuer !== this.#tokens.issuer) return said
    this.#signed.set(token, said)
    return said
  }

  #connectionOf(socket: TLSSocket): Connection {
    const known = this.#connections.get(socket)
    if (known !== undefined) return known
    const certificate = socket.getPeerX509Certificate()
    const connection = {
      certificate: certificate && sha256(certificate.raw),
      holders: new Set<string>(),
    }
    if (socket.destroyed) return connection
    this.#connections.set(socket, connection)
    socket.once('close', () => this.#connections.delete(socket))
    return connection
  }
}

/** Returns whether the connection is safe from eavesdropping: TLS or local. */
export const isSecureConnection = (socket: Socket): boolean =>
  socket instanceof TLSSocket || isLocalConnection(socket)

function unauthorized(challenge: string, text: string): Refusal {
  return { status: 401, text, headers: { 'www-authenticate': challenge } }
}

const bearerOf = (authorization = ''): string | undefined =>
  /^Bearer +([\w-]+)$/i.exec(authorization)?.[1]

function invalidToken(error: unknown): Refusal {
  if (!(error instanceof MeshError)) throw error
  return unauthorized('Bearer error="invalid_token"', error.message)
}
