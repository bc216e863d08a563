/** PXE boot server. It responds only to machines that are being provisioned, and listens only while there are any. */
import type { Socket } from 'node:dgram'
import { once } from 'node:events'
import { createReadStream } from 'node:fs'
import { readFile, stat } from 'node:fs/promises'
import { createServer, type Server, type ServerResponse } from 'node:http'
import { join } from 'node:path'
import { Readable } from 'node:stream'
import { pipeline } from 'node:stream/promises'
import type { Logger } from 'pino'
import { hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import type { Clock } from '../../../base/clock.ts'
import { bindUdp } from '../udp-socket.ts'
import { cpioEntryOfFile, type BootFiles, type StoredFile } from './boot-files.ts'
import { cpioOf, fileEntry, CPIO_FILE_MODES, type CpioEntry } from '../../../formats/cpio.ts'
import { encodePxeReply, parsePxeRequest, type PxeRequest } from './dhcp.ts'
import { DHCP_LEASE_SCRIPT, machineStartupScript, PAYLOAD_DIRECTORY } from './machine-scripts.ts'
import { TftpServer } from './tftp.ts'

const PORT = { dhcp: 67, client: 68, tftp: 69, proxy: 4011 } as const
/** A socket bound to this address receives limited broadcasts from every network. */
const EVERYBODY = '255.255.255.255'
/** iPXE binaries from Debian's `ipxe` package, by RFC 4578 architecture, for network cards without built-in iPXE. */
const LOADERS: Readonly<Record<number, string>> = {
  0: 'undionly.kpxe',
  7: 'snponly.efi',
  9: 'snponly.efi',
  11: 'snponly-arm64.efi',
}

export interface BootServerOptions {
  /** This node's IPv4 address on the network to serve. */
  readonly address: string
  readonly port: number
  /** Directory that contains the iPXE binaries. */
  readonly loaders: string
}

export interface PxeBootTarget {
  readonly name: string
  readonly macs: readonly string[]
  readonly files: BootFiles
  /** The single-file mesh executable. */
  readonly program: StoredFile
  readonly token: string
}

interface Waiting {
  readonly machine: PxeBootTarget
  /** Called when the machine has downloaded all its boot files. */
  readonly done: () => void
}

export class BootServer implements AsyncDisposable {
  readonly #deps: { readonly clock: Clock; readonly log: Logger }
  readonly #options: BootServerOptions
  readonly #waiting = new Map<string, Waiting>()
  #open: Promise<AsyncDisposableStack> | undefined
  #answers: Socket | undefined

  constructor(deps: { readonly clock: Clock; readonly log: Logger }, options: BootServerOptions) {
    this.#deps = deps
    this.#options = options
  }

  /** Serves boot files until the machine has fetched them all. Throws MESH0604 if the ports are in use. */
  async serve(machine: PxeBootTarget, signal: AbortSignal): Promise<void> {
    const fetched = Promise.withResolvers<void>()
    const onAbort = (): void => fetched.resolve()
    signal.addEventListener('abort', onAbort, { once: true })
    for (const mac of machine.macs) this.#waiting.set(mac, { machine, done: fetched.resolve })
    try {
      await (this.#open ??= this.#listen())
      signal.throwIfAborted()
      await fetched.promise
      signal.throwIfAborted()
    } finally {
      signal.removeEventListener('abort', onAbort)
      for (const mac of machine.macs)
        if (this.#waiting.get(mac)?.machine === machine) this.#waiting.delete(mac)
      if (this.#waiting.size === 0) await this[Symbol.asyncDispose]()
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    const open = this.#open
    this.#open = undefined
    const stack = await open?.catch(() => undefined)
    await stack?.disposeAsync()
  }

  async #listen(): Promise<AsyncDisposableStack> {
    const { address, port } = this.#options
    const stack = new AsyncDisposableStack()
    try {
      // Binding to this address makes replies, including broadcasts, leave through its interface.
      this.#answers = await this.#bind(stack, address, PORT.dhcp)
      this.#answers.setBroadcast(true)
      const asked = await this.#bind(stack, EVERYBODY, PORT.dhcp)
      const proxy = await this.#bind(stack, address, PORT.proxy)
      for (const socket of [asked, proxy])
        socket.on('message', (message, from) => {
          try {
            this.#hear(socket, message, from.port, from.address)
          } catch (error) {
            // Sending throws if the target port is 0 or the socket is closing.
            this.#deps.log.info({ err: error, from }, 'a machine was not answered')
          }
        })
      const read = (path: string): Promise<Buffer | undefined> => this.#loader(path)
      stack.use(await TftpServer.open({ clock: this.#deps.clock, read }, address, PORT.tftp))
      const server = createServer((request, response) => {
        this.#answer(request.url ?? '/', response).catch((error: unknown) => {
          this.#deps.log.info({ err: error, path: request.url }, 'a machine was not given a file')
          response.destroy()
        })
      })
      stack.defer(() => closed(server))
      server.listen(port, address)
      await once(server, 'listening')
      server.on('error', (err) => this.#deps.log.warn({ err }, 'connection was not accepted'))
      return stack
    } catch (error) {
      this.#open = undefined
      await stack.disposeAsync()
      if (!hasCode(error, 'EADDRINUSE', 'EACCES', 'EADDRNOTAVAIL')) throw error
      throw new MeshError(
        'MESH0604',
        `machines cannot be answered at ${address}: ${messageOf(error)}`,
        {
          hints: [
            `it needs root, the UDP ports ${PORT.dhcp}, ${PORT.tftp} and ${PORT.proxy}, and TCP ${port}`,
          ],
          cause: error,
        },
      )
    }
  }

  async #bind(stack: AsyncDisposableStack, address: string, port: number): Promise<Socket> {
    const socket = await bindUdp({ address, port, isShared: true })
    stack.defer(() => void socket.close())
    return socket
  }

  #hear(socket: Socket, message: Uint8Array, port: number, address: string): void {
    const question = parsePxeRequest(message)
    if (question === undefined || !this.#waiting.has(question.mac)) return
    const { log } = this.#deps
    const file = this.#fileFor(question)
    if (file === undefined) {
      log.warn(question, 'there is no iPXE for that kind of machine')
      return
    }
    log.info({ mac: question.mac, file }, 'a machine is told what to start from')
    const answer = encodePxeReply(question, this.#options.address, file)
    // Broadcast the reply to a DHCPDISCOVER, since the client has no address yet.
    if (question.isSearch) this.#answers?.send(answer, PORT.client, EVERYBODY)
    else if (address !== '0.0.0.0') socket.send(answer, port, address)
  }

  #fileFor({ isIpxe, mac, architecture }: PxeRequest): string | undefined {
    const { address, port } = this.#options
    return isIpxe ? `http://${address}:${port}/${mac}/script` : LOADERS[architecture]
  }

  async #loader(path: string): Promise<Buffer | undefined> {
    const name = Object.values(LOADERS).find((one) => one === path.replace(/^\/+/, ''))
    if (name === undefined) return undefined
    try {
      return await readFile(join(this.#options.loaders, name))
    } catch (error) {
      this.#deps.log.warn({ err: error }, 'iPXE is not installed: install the package ipxe')
      return undefined
    }
  }

  async #answer(url: string, response: ServerResponse): Promise<void> {
    const [, mac = '', name] = url.split('/')
    const waiting = this.#waiting.get(decodeURIComponent(mac))
    const { machine } = waiting ?? {}
    if (machine !== undefined && name === 'script') {
      const { address, port } = this.#options
      response.end(scriptOf(machine, `http://${address}:${port}/${mac}`))
    } else if (machine !== undefined && name === 'kernel') {
      response.setHeader('content-length', (await stat(machine.files.kernel)).size)
      await pipeline(createReadStream(machine.files.kernel), response)
    } else if (machine !== undefined && name === 'files') {
      const archive = archiveOf(machine)
      let sizeBytes = machine.files.init.byteLength
      for await (const bytes of cpioOf(emptied(archive))) sizeBytes += bytes.byteLength
      for (const { sizeBytes: own } of archive) sizeBytes += own
      response.setHeader('content-length', sizeBytes)
      const all = async function* (): AsyncGenerator<Uint8Array> {
        yield machine.files.init
        yield* cpioOf(archive)
      }
      await pipeline(Readable.from(all()), response)
      waiting?.done()
    } else response.writeHead(404).end()
  }
}

/** Strips the file contents, to measure the size of the archive's headers, names and padding. */
function emptied(entries: readonly CpioEntry[]): CpioEntry[] {
  return entries.map((entry) => ({ ...entry, content: [] }))
}

function archiveOf({ name, files, program, token }: PxeBootTarget): CpioEntry[] {
  return [
    { path: PAYLOAD_DIRECTORY, mode: CPIO_FILE_MODES.directory, sizeBytes: 0, content: [] },
    cpioEntryOfFile(`${PAYLOAD_DIRECTORY}/root`, files.root, CPIO_FILE_MODES.file),
    cpioEntryOfFile(`${PAYLOAD_DIRECTORY}/program`, program, CPIO_FILE_MODES.program),
    fileEntry(`${PAYLOAD_DIRECTORY}/token`, Buffer.from(`${token}\n`), 0o100600),
    fileEntry(
      `${PAYLOAD_DIRECTORY}/machine`,
      Buffer.from(machineStartupScript(name)),
      CPIO_FILE_MODES.program,
    ),
    fileEntry(
      `${PAYLOAD_DIRECTORY}/lease`,
      Buffer.from(DHCP_LEASE_SCRIPT),
      CPIO_FILE_MODES.program,
    ),
  ]
}

const scriptOf = ({ files, program }: PxeBootTarget, url: string): string => `#!ipxe
kernel ${url}/kernel initrd=files console=tty0 console=ttyS0,115200 panic=30 mesh.root=${files.root.sha256} mesh.program=${program.sha256}
initrd --name files ${url}/files
boot
`

function closed(server: Server): Promise<void> {
  server.closeAllConnections()
  return new Promise((resolve) => void server.close(() => resolve()))
}
