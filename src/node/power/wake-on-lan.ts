/** Wake-on-LAN driver. The magic packet repeats the MAC address 16 times. */
import { networkInterfaces } from 'node:os'
import { MeshError } from '../../base/errors.ts'
import type { PowerDriver } from './driver.ts'
import type { PowerAddress } from './power-address.ts'
import { bindUdp } from './udp-socket.ts'

const EVERYBODY = '255.255.255.255'
const TIMES = 16

export function wakeOnLan({
  mac,
  host,
  port,
}: Extract<PowerAddress, { kind: 'wol' }>): PowerDriver {
  return {
    verbs: ['on'],
    hasStatus: false,
    isOn: () => Promise.resolve(undefined),
    async send() {
      const card = Buffer.from(mac.replaceAll(':', ''), 'hex')
      const packet = Buffer.concat([
        Buffer.alloc(6, 0xff),
        ...Array.from({ length: TIMES }, () => card),
      ])
      const hosts = host === EVERYBODY ? broadcastAddresses() : [host]
      try {
        await using socket = await bindUdp({ port: 0 })
        socket.setBroadcast(true)
        for (const one of hosts)
          await new Promise<void>((resolve, reject) => {
            socket.send(packet, port, one, (error) => (error === null ? resolve() : reject(error)))
          })
      } catch (error) {
        throw new MeshError('MESH0606', `no packet could be sent to ${hosts.join(', ')}`, {
          cause: error,
        })
      }
    },
  }
}

/** Returns the broadcast address of each local network, since 255.255.255.255 uses only one interface. */
function broadcastAddresses(): string[] {
  const own = Object.values(networkInterfaces()).flatMap((addresses = []) =>
    addresses.flatMap(({ family, internal, address, netmask }) => {
      if (family !== 'IPv4' || internal) return []
      const mask = netmask.split('.').map(Number)
      const bytes = address.split('.').map((byte, at) => Number(byte) | (~(mask[at] ?? 255) & 255))
      return [bytes.join('.')]
    }),
  )
  return own.length === 0 ? [EVERYBODY] : own
}
