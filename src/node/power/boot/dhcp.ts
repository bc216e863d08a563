/**
 * ProxyDHCP messages for PXE clients. Replies only name the boot file; addresses come from the network's own DHCP
 * server (RFC 2131; PXE 2.1, section 2.2).
 */
import { macOf } from '../../../wire/machines/machines.ts'

const HEAD_BYTES = 236
const MAGIC = Buffer.from([0x63, 0x82, 0x53, 0x63])
const PXE = 'PXEClient'
const [REQUEST, REPLY] = [1, 2]
const ETHERNET = 1
const BROADCAST = 0x8000
const PACKET_BYTES_MIN = 300

const OPTION = {
  vendor: 43,
  messageType: 53,
  server: 54,
  vendorClass: 60,
  serverName: 66,
  file: 67,
  userClass: 77,
  architecture: 93,
  machineId: 97,
  end: 255,
} as const
const MESSAGE = { discover: 1, offer: 2, request: 3, ack: 5 } as const
/** PXE vendor option that makes the client download the named file and skip boot server discovery. */
const TAKE_THE_FILE = Buffer.from([6, 1, 8, 255])

export interface PxeRequest {
  readonly mac: string
  /** True for DHCPDISCOVER, false for DHCPREQUEST. */
  readonly isSearch: boolean
  /** Whether the client is iPXE, which can download over HTTP. */
  readonly isIpxe: boolean
  /** RFC 4578 client architecture: 0 for BIOS, 7 and 9 for UEFI on x64, 11 for UEFI on arm64. */
  readonly architecture: number
  readonly packet: Buffer
  readonly options: ReadonlyMap<number, Buffer>
}

/** Parses a PXE client's DHCP request. Returns undefined for any other packet. */
export function parsePxeRequest(bytes: Uint8Array): PxeRequest | undefined {
  const packet = Buffer.from(bytes)
  if (packet.byteLength < HEAD_BYTES + MAGIC.byteLength) return undefined
  const isQuestion = packet[0] === REQUEST && packet[1] === ETHERNET && packet[2] === 6
  if (!isQuestion || !packet.subarray(HEAD_BYTES, HEAD_BYTES + 4).equals(MAGIC)) return undefined
  const options = readOptions(packet.subarray(HEAD_BYTES + 4))
  const mac = macOf(packet.subarray(28, 34).toString('hex'))
  const type = options.get(OPTION.messageType)?.[0]
  const isMeant = options.get(OPTION.vendorClass)?.toString('latin1').startsWith(PXE) === true
  if (mac === undefined || !isMeant || (type !== MESSAGE.discover && type !== MESSAGE.request))
    return undefined
  const architecture = options.get(OPTION.architecture)
  return {
    mac,
    packet,
    options,
    isSearch: type === MESSAGE.discover,
    isIpxe: options.get(OPTION.userClass)?.toString('latin1').includes('iPXE') === true,
    architecture: architecture?.byteLength === 2 ? architecture.readUInt16BE() : 0,
  }
}

function readOptions(bytes: Buffer): Map<number, Buffer> {
  const options = new Map<number, Buffer>()
  for (let at = 0; at < bytes.byteLength;) {
    const code = bytes[at] ?? OPTION.end
    if (code === OPTION.end) break
    if (code === 0) {
      at += 1
      continue
    }
    const end = at + 2 + (bytes[at + 1] ?? 0)
    if (end > bytes.byteLength) break
    options.set(code, bytes.subarray(at + 2, end))
    at = end
  }
  return options
}

/** Encodes a ProxyDHCP reply. `server` is this node's IPv4 address; `file` is a TFTP path, or a URL for iPXE. */
export function encodePxeReply(question: PxeRequest, server: string, file: string): Buffer {
  const head = Buffer.alloc(HEAD_BYTES)
  // Copy the hardware type, transaction ID and MAC address from the request.
  question.packet.copy(head, 1, 1, 8)
  question.packet.copy(head, 28, 28, 44)
  head[0] = REPLY
  head[3] = 0
  head.writeUInt16BE(BROADCAST, 10)
  const address = Buffer.from(server.split('.').map(Number))
  address.copy(head, 20)
  if (file.length < 128) head.write(file, 108, 'latin1')
  const machineId = question.options.get(OPTION.machineId)
  const options: [number, Uint8Array][] = [
    [OPTION.messageType, Buffer.from([question.isSearch ? MESSAGE.offer : MESSAGE.ack])],
    [OPTION.server, address],
    [OPTION.vendorClass, Buffer.from(PXE)],
    ...(machineId === undefined ? [] : ([[OPTION.machineId, machineId]] as [number, Buffer][])),
    [OPTION.vendor, TAKE_THE_FILE],
    [OPTION.serverName, Buffer.from(server)],
    [OPTION.file, Buffer.from(file, 'latin1')],
  ]
  const written = options.flatMap(([code, value]) => [
    Buffer.from([code, value.byteLength]),
    Buffer.from(value),
  ])
  const answer = Buffer.concat([head, MAGIC, ...written, Buffer.from([OPTION.end])])
  return Buffer.concat([answer, Buffer.alloc(Math.max(0, PACKET_BYTES_MIN - answer.byteLength))])
}
