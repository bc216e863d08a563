/** TFTP and DHCP, which any machine on the network can reach. */
import assert from 'node:assert/strict'
import { createSocket } from 'node:dgram'
import { once } from 'node:events'
import { freePort } from '../../../scripts/free-port.ts'
import { encodePxeReply, parsePxeRequest } from '../../../src/node/power/boot/dhcp.ts'
import { TftpServer } from '../../../src/node/power/boot/tftp.ts'
import { ManualClock } from '../../node/manual-clock.ts'
import { Dice } from '../../sim/dice.ts'
import { mutated, randomBytes } from '../mutate.ts'
import { BYTES, type Target } from '../target.ts'

const [READ, DATA, ACK, ERROR, OPTIONS] = [1, 3, 4, 5, 6]
const HOST = '127.0.0.1'
const FILE = randomBytes(new Dice(1), 1_024)
const PLAIN = Buffer.from('\0\x01loader\0octet\0')
const REQUESTS = ['512', '1468', '64', '100.5', '7', '1e2'].map((size) =>
  Buffer.concat([PLAIN, Buffer.from(['tsize', '0', 'blksize', size, ''].join('\0'))]),
)

/** Any read request gets an error or the whole file, whatever other packets arrive meanwhile. */
async function download(dice: Dice, port: number): Promise<void> {
  await using socket = createSocket('udp4')
  const request = mutated(dice, [PLAIN, ...REQUESTS], BYTES).subarray(0, 1_500)
  socket.send(request, port, HOST)
  if (request[0] !== 0 || request[1] !== READ) socket.send(PLAIN, port, HOST)
  const blocks: Buffer[] = []
  for (let blockBytes = 512; (blocks.at(-1)?.byteLength ?? blockBytes) === blockBytes;) {
    const [packet, from] = await once(socket, 'message')
    assert(Buffer.isBuffer(packet))
    const send = (bytes: Uint8Array) =>
      new Promise((sent) => socket.send(bytes, from.port, HOST, sent))
    if (packet[1] === ERROR) return
    if (packet[1] === OPTIONS) {
      const [name, value] = packet.toString('latin1', 2).split('\0')
      if (name === 'blksize') blockBytes = Number.parseInt(value ?? '')
    } else {
      blocks.push(packet.subarray(4))
      assert.deepEqual([packet[1], packet.readUInt16BE(2)], [DATA, blocks.length])
    }
    if (dice.chance(0.2))
      await send(
        Buffer.concat([
          Buffer.of(0, dice.between(0, ACK), 0xff),
          randomBytes(dice, dice.between(1, 9)),
        ]),
      )
    await send(Buffer.of(0, ACK, 0, blocks.length))
  }
  assert(Buffer.concat(blocks).equals(FILE), 'the client got another file')
}

const DISCOVER = Buffer.concat([
  Buffer.concat([Buffer.of(1, 1, 6)], 28),
  Buffer.concat([Buffer.from('525400123456', 'hex')], 208),
  Buffer.from(['63825363', '350101', '5d020007', '6103000102', '3c09'].join(''), 'hex'),
  Buffer.from('PXEClient\xff', 'latin1'),
])

export const NETWORK_BOOT: readonly Target[] = [
  {
    name: 'tftp',
    async start() {
      const port = await freePort()
      const read = async (path: string) => (path.startsWith('l') ? FILE : undefined)
      const server = await TftpServer.open({ clock: new ManualClock(), read }, HOST, port)
      return {
        play: (dice) => download(dice, port),
        [Symbol.asyncDispose]: async () => server[Symbol.dispose](),
      }
    },
  },
  {
    name: 'dhcp',
    form: BYTES,
    samples: [DISCOVER],
    run(bytes) {
      const question = parsePxeRequest(bytes)
      if (question === undefined) assert(!DISCOVER.equals(bytes))
      // Every DHCP client accepts this size.
      else assert(encodePxeReply(question, HOST, 'loader').byteLength <= 576)
    },
  },
]
