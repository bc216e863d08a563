/**
 * Authenticates and encrypts a channel that a store node passes on. Each end signs a fresh X25519 key together with the
 * other's peer id, and the worker also signs the holder's key. Frames use AES-256-GCM with a key for each direction and a
 * counter as nonce, so the store node can cut the stream but cannot read, change, reorder or replay it.
 */
import { createCipheriv, createDecipheriv } from 'node:crypto'
import { MeshError } from '../../base/errors.ts'
import { decodeObject, encodeCbor, encodeObject } from '../../wire/codec/cbor.ts'
import type { FrameChannel } from '../../wire/codec/frame-channel.ts'
import { TunnelHello } from '../../wire/work/job-messages.ts'
import { signBytes, verifyBytes, type Signer } from '../../wire/core/signature.ts'
import { makeBoxKeys, sharedKey, type BoxKeys } from '../../wire/trust/sealed-box.ts'

const CONTEXT = Buffer.from('mesh job tunnel v1\0')
const TAG_BYTES = 16

interface OtherEnd {
  readonly peerId: string
  readonly key: Uint8Array
}

/** Opens a tunnel to a worker. Throws MESH0120 if the channel closes, and MESH0123 if another peer responds. */
export async function openTunnel(
  channel: FrameChannel,
  signer: Signer,
  worker: string,
): Promise<FrameChannel> {
  const keys = makeBoxKeys()
  await channel.send(helloOf(signer, keys, { peerId: worker, key: new Uint8Array() }))
  const other = await readHello(channel, { peerId: signer.peerId, key: keys.publicKey })
  if (other.peerId !== worker)
    throw new MeshError('MESH0123', `the tunnel to ${worker} ends at ${other.peerId}`)
  return encrypted(channel, keys, other)
}

/** Accepts a tunnel on a worker. The result's `remotePeer` is the initiating node. Throws like `openTunnel`. */
export async function acceptTunnel(channel: FrameChannel, signer: Signer): Promise<FrameChannel> {
  const other = await readHello(channel, { peerId: signer.peerId, key: new Uint8Array() })
  const keys = makeBoxKeys()
  await channel.send(helloOf(signer, keys, other))
  return encrypted(channel, keys, other)
}

const signedBytes = (key: Uint8Array, to: OtherEnd): Uint8Array =>
  Buffer.concat([CONTEXT, encodeCbor([key, to.peerId, to.key])])

function helloOf(signer: Signer, { publicKey }: BoxKeys, to: OtherEnd): Uint8Array {
  const signature = signBytes(signer, signedBytes(publicKey, to))
  return encodeObject(TunnelHello, { key: new Uint8Array(publicKey), signature })
}

async function readHello(channel: FrameChannel, self: OtherEnd): Promise<OtherEnd> {
  const frame = await channel.receive()
  if (frame === undefined)
    throw new MeshError(
      'MESH0120',
      `the tunnel through ${channel.remotePeer} ended in its handshake`,
    )
  const { key, signature } = decodeObject(TunnelHello, frame, 'hello of a tunnel')
  if (verifyBytes(signature, signedBytes(key, self))) return { peerId: signature.peerId, key }
  throw new MeshError(
    'MESH0123',
    `${signature.peerId} did not sign the tunnel through ${channel.remotePeer}`,
  )
}

function nonceOf(count: bigint): Uint8Array {
  const nonce = Buffer.alloc(12)
  nonce.writeBigUInt64BE(count)
  return nonce
}

function encrypted(
  channel: FrameChannel,
  { privateKey, publicKey }: BoxKeys,
  other: OtherEnd,
): FrameChannel {
  const sendKey = sharedKey(privateKey, other.key, [CONTEXT, publicKey, other.key])
  const receiveKey = sharedKey(privateKey, other.key, [CONTEXT, other.key, publicKey])
  let sent = 0n
  let received = 0n
  return {
    remotePeer: other.peerId,
    closed: channel.closed,
    close: () => channel.close(),
    send(frame) {
      const cipher = createCipheriv('aes-256-gcm', sendKey, nonceOf(sent++))
      return channel.send(
        Buffer.concat([cipher.update(frame), cipher.final(), cipher.getAuthTag()]),
      )
    },
    async receive() {
      const frame = await channel.receive()
      if (frame === undefined) return undefined
      try {
        const decipher = createDecipheriv('aes-256-gcm', receiveKey, nonceOf(received++), {
          authTagLength: TAG_BYTES,
        })
        decipher.setAuthTag(frame.subarray(-TAG_BYTES))
        return Buffer.concat([decipher.update(frame.subarray(0, -TAG_BYTES)), decipher.final()])
      } catch {
        channel.close()
        return undefined
      }
    },
  }
}
