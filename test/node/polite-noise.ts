/** The minimal handshake that a bare libp2p node needs to connect to a host from `hosts.ts`. */
import { noise } from '@chainsafe/libp2p-noise'
import { lpStream } from '@libp2p/utils'
import {
  HandshakeEncrypter,
  type HandshakeHandler,
} from '../../src/node/links/handshake-encrypter.ts'
import { PROTOCOL_VERSIONS } from '../../src/wire/trust/protocol-version.ts'

const handshakeHandler: HandshakeHandler = {
  greet: () => ({
    v: 1,
    versions: PROTOCOL_VERSIONS,
    program: '0',
    wallMs: Date.now(),
    successions: [],
  }),
  heard: () => undefined,
  answer: async () => ({ type: 'refused', code: '', message: '', hints: [] }),
}

/** An encrypter for `createLibp2p`. */
export const politeNoise = () => (components: Parameters<ReturnType<typeof noise>>[0]) =>
  new HandshakeEncrypter({
    noise: noise()(components),
    lpStream,
    handshakeHandler,
    onRefused: () => undefined,
    sleep: () => Promise.resolve(),
  })
