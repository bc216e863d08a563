/**
 * Mutual TLS 1.3 inside a channel that a store node passes on, so that the store node can only cut it. The holder accepts only the
 * certificate in the worker's signed record. Its first frame is its own signed record, which names its certificate.
 */
import { once } from 'node:events'
import { Duplex } from 'node:stream'
import { connect, TLSSocket, type ConnectionOptions } from 'node:tls'
import { MeshError } from '../../base/errors.ts'
import { fingerprintMismatch } from '../../io/net/fingerprint-tls.ts'
import { streamChannel } from '../../io/net/stream-channel.ts'
import { decodeObject, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { isSelfSigned, PeerRecord } from '../../wire/trust/peer-record.ts'
import { JOB_FRAME_BYTES_MAX } from '../../wire/work/job-messages.ts'
import type { TlsIdentity } from '../blobs/tls-identity.ts'

/** Opens a tunnel to a worker. Throws MESH0120 if the handshake fails, and MESH0123 if another peer responds. */
export async function openTunnel(
  channel: FrameChannel,
  own: { readonly tls: TlsIdentity; readonly record: PeerRecord },
  worker: PeerRecord,
): Promise<FrameChannel> {
  const socket = connect({ ...optionsOf(own.tls), socket: bytesOf(channel) })
  const tunnel = framesOf(socket, worker.peerId)
  const secured = once(socket, 'secureConnect').catch(() => undefined)
  if ((await Promise.race([secured, tunnel.closed])) === undefined) throw endedEarly(channel)
  checkPeer(socket, worker)
  await tunnel.send(encodeObject(PeerRecord, own.record))
  return tunnel
}

/** Accepts a tunnel on a worker. The result's `remotePeer` is the initiating node. Throws like `openTunnel`. */
export async function acceptTunnel(channel: FrameChannel, tls: TlsIdentity): Promise<FrameChannel> {
  const socket = new TLSSocket(bytesOf(channel), {
    ...optionsOf(tls),
    isServer: true,
    requestCert: true,
  })
  const tunnel = framesOf(socket, channel.remotePeer)
  const first = await tunnel.receive()
  if (first === undefined) throw endedEarly(channel)
  const holder = decodeObject(PeerRecord, first, 'record in a tunnel')
  checkPeer(socket, holder)
  return { ...tunnel, remotePeer: holder.peerId }
}

/** `checkPeer` takes the place of a CA. */
const optionsOf = ({ key, certificate }: TlsIdentity): ConnectionOptions => ({
  key,
  cert: certificate,
  ca: [],
  minVersion: 'TLSv1.3',
  rejectUnauthorized: false,
})

function checkPeer(socket: TLSSocket, record: PeerRecord): void {
  const problem =
    record.tls !== undefined && isSelfSigned(record)
      ? fingerprintMismatch(socket, record.tls)
      : 'has no signed record with a certificate'
  if (problem !== undefined) throw new MeshError('MESH0123', `${record.name} ${problem}`)
}

const endedEarly = ({ remotePeer }: FrameChannel): MeshError =>
  new MeshError('MESH0120', `the tunnel through ${remotePeer} ended in its handshake`)

const framesOf = (socket: TLSSocket, remotePeer: string): FrameChannel =>
  streamChannel(socket, socket, { remotePeer, frameBytesMax: JOB_FRAME_BYTES_MAX })

function bytesOf(channel: FrameChannel): Duplex {
  const send = async (bytes: Buffer): Promise<void> => {
    for (let at = 0; at < bytes.byteLength; at += JOB_FRAME_BYTES_MAX)
      await channel.send(bytes.subarray(at, at + JOB_FRAME_BYTES_MAX))
  }
  return new Duplex({
    read() {
      channel.receive().then(
        (frame) => (frame ? this.push(frame) : this.destroy()),
        () => this.destroy(),
      )
    },
    write(bytes: Buffer, _encoding, written) {
      send(bytes).then(
        () => written(),
        () => this.destroy(),
      )
    },
    destroy(error, destroyed) {
      channel.close()
      destroyed(error)
    },
  })
}
