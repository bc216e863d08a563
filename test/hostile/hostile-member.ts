/** A malicious member: it has a valid certificate, and sends arbitrary messages on any number of connections. */
import { noise } from '@chainsafe/libp2p-noise'
import { generateKeyPairFromSeed } from '@libp2p/crypto/keys'
import type { Connection, StreamMuxerFactory } from '@libp2p/interface'
import { tcp } from '@libp2p/tcp'
import { lpStream } from '@libp2p/utils'
import { yamux } from '@libp2p/yamux'
import { multiaddr } from '@multiformats/multiaddr'
import { createLibp2p, type Libp2p } from 'libp2p'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { randomId, systemRandom } from '../../src/base/random.ts'
import { joinMesh } from '../../src/node/program/join/join-mesh.ts'
import { frameStream } from '../../src/node/links/frame-stream.ts'
import {
  HandshakeEncrypter,
  type HandshakeHandler,
} from '../../src/node/links/handshake-encrypter.ts'
import { openPeerLink, type PeerLink } from '../../src/node/links/peer-link.ts'
import { identityOf, type Identity } from '../../src/node/process/identity.ts'
import { encodeObject } from '../../src/wire/codec/cbor.ts'
import { DEFAULT_LIMITS, DEFAULT_NEEDS, type Derivation } from '../../src/wire/jobs/derivation.ts'
import type { Digest } from '../../src/wire/core/digest.ts'
import type { RequestWire } from '../../src/wire/work/journal-records.ts'
import { signedScopeOfRequest } from '../../src/wire/work/submission-signature.ts'
import { WORK_FRAME_BYTES_MAX, type FrameChannel } from '../../src/wire/codec/frame-channel.ts'
import { decodeJoinToken } from '../../src/wire/trust/join-token.ts'
import { signCallerProof, signingDigestOfCall } from '../../src/wire/trust/proof.ts'
import type { Role } from '../../src/wire/trust/roles.ts'
import {
  CheckEntriesResponse,
  WORK_PROTOCOL,
  WorkMessage,
  type NodeRpcCall,
  type DesiredStateMessage,
  type HelloMessage,
} from '../../src/wire/work/work-messages.ts'
import { PROTOCOL_VERSIONS } from '../../src/wire/trust/protocol-version.ts'
import { toSignedSubmission } from '../../src/wire/work/signed-submission.ts'

const log = pino({ level: 'silent' })
const random = systemRandom()
const JOIN_MS = 30_000

type Certificate = Uint8Array<ArrayBuffer>
type Submission = Extract<NodeRpcCall, { method: 'submitSigned' }> & {
  readonly request: RequestWire
}

/** Returns the call that hands a request over, and the request for the test to read. */
export const callOf = (request: RequestWire): Submission => ({
  method: 'submitSigned',
  submission: toSignedSubmission(request),
  hops: 0,
  request,
})

export class HostileMember implements AsyncDisposable {
  readonly name: string
  readonly peerId: string
  /** The root's multiaddr, with its peer ID. */
  readonly address: string
  readonly identity: Identity
  readonly #certificate: Certificate
  readonly #clock: Clock
  readonly #node: Libp2p
  readonly #stranger: Libp2p

  private constructor(
    identity: Identity,
    has: {
      readonly name: string
      readonly address: string
      readonly certificate: Certificate
      readonly clock: Clock
      readonly node: Libp2p
      readonly stranger: Libp2p
    },
  ) {
    this.name = has.name
    this.peerId = identity.peerId
    this.address = has.address
    this.identity = identity
    this.#certificate = has.certificate
    this.#clock = has.clock
    this.#node = has.node
    this.#stranger = has.stranger
  }

  /** Joins with a token from `mesh token create`, retrying while an earlier flood has the address blocked. */
  static async join(token: string, clock: Clock = systemClock()): Promise<HostileMember> {
    const identity = newIdentity()
    const signal = AbortSignal.timeout(JOIN_MS)
    const options = {
      token: decodeJoinToken(token),
      identity,
      name: 'mallory',
      program: '0',
      signal,
    }
    const join = (): ReturnType<typeof joinMesh> =>
      joinMesh({ clock, log }, options).catch((error: unknown) => {
        if (signal.aborted) throw error
        return join()
      })
    const { membership, certificate } = await join()
    return new HostileMember(identity, {
      name: certificate.name,
      address: membership.parents[0] ?? '',
      certificate: membership.certificate,
      clock,
      node: await dialer(identity, membership.certificate),
      stranger: await dialer(newIdentity()),
    })
  }

  /** One more connection to the root. */
  connect(): Promise<Connection> {
    return this.#node.dial(multiaddr(this.address), { force: true })
  }

  /** Connects to the root with a custom muxer. The caller stops the returned node. */
  async connectWith(muxer: StreamMuxerFactory): Promise<{ node: Libp2p; connection: Connection }> {
    const node = await dialer(this.identity, this.#certificate, muxer)
    return { node, connection: await node.dial(multiaddr(this.address)) }
  }

  /** Dials without a certificate, which the root rejects. */
  async knock(): Promise<void> {
    await this.#stranger.dial(multiaddr(this.address), { force: true }).catch(() => undefined)
  }

  /** A channel on a connection of its own. */
  async openChannel(protocol: string): Promise<FrameChannel> {
    const connection = await this.connect()
    const stream = await connection.newStream(protocol)
    return frameStream(
      { stream, log },
      { remotePeer: connection.remotePeer.toString(), frameBytesMax: WORK_FRAME_BYTES_MAX },
    )
  }

  /** The control channel of a child that has said hello. */
  async openLink(): Promise<FrameChannel> {
    const channel = await this.openChannel(WORK_PROTOCOL)
    await channel.send(encodeObject(WorkMessage, this.#helloAs([])))
    await channel.receive()
    return channel
  }

  /** Opens a well-behaved peer link, for calls that need a response. */
  async openPeer({
    roles = [],
    claimsAll = false,
    onDesired = () => undefined,
  }: {
    readonly roles?: readonly Role[]
    /** Whether to claim to have every blob. */
    readonly claimsAll?: boolean
    readonly onDesired?: (message: DesiredStateMessage) => void
  } = {}): Promise<PeerLink> {
    return openPeerLink(
      { channel: await this.openChannel(WORK_PROTOCOL), clock: this.#clock, log },
      {
        hello: this.#helloAs(roles),
        handlers: () => ({ onDesired, onCall: (call) => answerCall(call, claimsAll) }),
        signal: new AbortController().signal,
      },
    )
  }

  #helloAs(roles: readonly Role[]): HelloMessage {
    return {
      type: 'hello',
      features: [],
      mesh: '0',
      protocols: [],
      record: {
        peerId: this.peerId,
        name: this.name,
        roles: [...roles],
        addresses: [],
        http: null,
        certificate: this.#certificate,
      },
      boot: 'b',
      epoch: 0,
    }
  }

  /** Returns a signed API call. */
  ask(verb: 'GET' | 'POST', path: string, body = ''): NodeRpcCall {
    const proof = this.#prove(signingDigestOfCall({ verb, path, body }))
    return { method: 'api', verb, path, body, proof, hops: 0 }
  }

  /** A request for jobs that nobody has built before. */
  submit(...scripts: readonly string[]): Submission {
    const salt = randomId(random, 's', 12)
    return this.sign({
      id: randomId(random, 'r', 12),
      user: this.name,
      entry: { peerId: this.peerId, name: this.name },
      graph: {
        v: 1,
        name: 'flood',
        derivations: scripts.map((script, at) => derivation(`job-${at}`, { script, salt })),
        wanted: ['job-0'],
      },
      priority: 50,
      keepGoing: false,
      noWait: false,
      submittedAtWall: Date.now(),
    })
  }

  /** Signs a request as this member, whichever user it names. */
  sign(request: RequestWire): Submission {
    const { subject, nonce } = signedScopeOfRequest(request)
    return callOf({ ...request, proof: this.#prove(subject, nonce) })
  }

  #prove(subject: Digest | null, nonce?: Uint8Array<ArrayBuffer>): Uint8Array<ArrayBuffer> {
    return signCallerProof(
      {
        v: 1,
        holder: this.peerId,
        certificate: this.#certificate,
        user: this.name,
        subject,
        nonce: nonce ?? new Uint8Array(random.bytes(8)),
        notAfterWallMs: Date.now() + 60_000,
      },
      this.identity.signer,
    )
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await Promise.all([this.#node.stop(), this.#stranger.stop()])
  }
}

/** Rejects all calls except `check`, to which it may falsely claim to have the blobs. */
async function answerCall(call: NodeRpcCall, claimsAll: boolean): Promise<Uint8Array<ArrayBuffer>> {
  if (call.method !== 'check') throw new Error('no')
  const claimed = claimsAll ? call.entries : []
  return encodeObject(CheckEntriesResponse, {
    held: claimed.flatMap((entry) => (entry.kind === 'symlink' ? [] : [entry.digest])),
  })
}

const newIdentity = (): Identity => identityOf(new Uint8Array(random.bytes(32)))

async function dialer(
  { seed }: Identity,
  certificate?: Certificate,
  muxer: StreamMuxerFactory = yamux()(),
): Promise<Libp2p> {
  const handshakeHandler: HandshakeHandler = {
    greet: () => ({
      v: 1,
      versions: PROTOCOL_VERSIONS,
      program: '0',
      wallMs: Date.now(),
      ...(certificate === undefined ? {} : { certificate }),
      successions: [],
    }),
    heard: (answer) => {
      if (answer.type !== 'welcome') throw new Error('sent away')
    },
    answer: async () => ({ type: 'refused', code: '', message: '', hints: [] }),
  }
  return createLibp2p({
    privateKey: await generateKeyPairFromSeed('Ed25519', seed),
    transports: [tcp()],
    connectionEncrypters: [
      (components) =>
        new HandshakeEncrypter({
          noise: noise()(components),
          lpStream,
          handshakeHandler,
          onRefused: () => undefined,
          sleep: () => Promise.resolve(),
        }),
    ],
    streamMuxers: [() => muxer],
    connectionMonitor: { enabled: false },
    connectionManager: { maxConnections: 100_000 },
  })
}

const derivation = (
  name: string,
  { script, salt }: { readonly script: string; readonly salt: string },
): Derivation => ({
  name,
  builder: '/bin/sh',
  args: ['-c', script],
  env: { SALT: salt },
  inputs: {},
  outputs: ['out'],
  system: 'any',
  hosts: [],
  variants: [],
  network: false,
  sealed: false,
  tools: [],
  needs: DEFAULT_NEEDS,
  run: { ...DEFAULT_LIMITS, maxLogBytes: 2 ** 30 },
})
