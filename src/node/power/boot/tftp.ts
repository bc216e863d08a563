/** A read-only TFTP server (RFC 1350, 2347 to 2349) from which network cards download iPXE. */
import type { RemoteInfo, Socket } from 'node:dgram'
import { once } from 'node:events'
import type { Clock } from '../../../base/clock.ts'
import { bindUdp } from '../udp-socket.ts'

const CODE = { read: 1, data: 3, acknowledge: 4, error: 5, options: 6 } as const
const BLOCK_BYTES = 512
const BLOCK_BYTES_MAX = 1_428
const TRIES_MAX = 5
const ANSWER_MS = 1_000
const TRANSFERS_MAX = 64

export interface TftpDeps {
  readonly clock: Clock
  /** Returns the contents of a file, or undefined if the path is not served. */
  readonly read: (path: string) => Promise<Buffer | undefined>
}

export class TftpServer implements Disposable {
  readonly #deps: TftpDeps
  readonly #socket: Socket
  readonly #address: string
  readonly #transfers = new Set<Socket>()
  #transferCount = 0
  #isClosed = false

  private constructor(deps: TftpDeps, socket: Socket, address: string) {
    this.#deps = deps
    this.#socket = socket
    this.#address = address
    socket.on('message', (message, from) => {
      // Ignore malformed requests.
      this.#take(message, from).catch(() => undefined)
    })
  }

  static async open(deps: TftpDeps, address: string, port: number): Promise<TftpServer> {
    return new TftpServer(deps, await bindUdp({ address, port }), address)
  }

  [Symbol.dispose](): void {
    this.#isClosed = true
    for (const socket of [this.#socket, ...this.#transfers]) socket.close()
    this.#transfers.clear()
  }

  async #take(message: Buffer, from: RemoteInfo): Promise<void> {
    const [path = '', , ...options] = message.toString('latin1', 2).split('\0')
    if (message.readUInt16BE() !== CODE.read || this.#transferCount >= TRANSFERS_MAX) return
    this.#transferCount += 1
    let socket: Socket | undefined
    try {
      socket = await bindUdp({ address: this.#address, port: 0 })
      this.#transfers.add(socket)
      if (this.#isClosed) return
      socket.connect(from.port, from.address)
      await once(socket, 'connect')
      const file = await this.#deps.read(path)
      if (file === undefined) socket.send(packet(CODE.error, 1, Buffer.from('no such file\0')))
      else await this.#send(socket, file, optionsIn(options))
    } finally {
      this.#transferCount -= 1
      if (socket !== undefined && this.#transfers.delete(socket)) socket.close()
    }
  }

  async #send(socket: Socket, file: Buffer, asked: ReadonlyMap<string, string>): Promise<void> {
    const wanted = Number(/^\d+$/.exec(asked.get('blksize') ?? '')?.[0])
    const blockBytes = wanted >= 8 ? Math.min(wanted, BLOCK_BYTES_MAX) : BLOCK_BYTES
    const granted = [
      ...(wanted >= 8 ? ['blksize', String(blockBytes)] : []),
      ...(asked.has('tsize') ? ['tsize', String(file.byteLength)] : []),
    ]
    if (granted.length > 0) {
      const words = Buffer.from(granted.map((word) => `${word}\0`).join(''))
      const told = Buffer.concat([Buffer.from([0, CODE.options]), words])
      if (!(await this.#deliver(socket, told, 0))) return
    }
    // TFTP ends a transfer with a short block, which may be empty.
    for (let block = 1, at = 0; at <= file.byteLength; block += 1, at += blockBytes) {
      const data = packet(CODE.data, block & 0xffff, file.subarray(at, at + blockBytes))
      if (!(await this.#deliver(socket, data, block & 0xffff))) return
    }
  }

  /** Sends a packet, retrying on timeout. Returns whether it was acknowledged. */
  async #deliver(socket: Socket, message: Buffer, block: number): Promise<boolean> {
    for (let tries = 0; tries < TRIES_MAX; tries += 1) {
      socket.send(message)
      const answer = await this.#answer(socket, block)
      if (answer !== undefined) return answer
    }
    return false
  }

  /** Waits for an acknowledgement. Returns false if the client aborts or is gone, and undefined on timeout. */
  #answer(socket: Socket, block: number): Promise<boolean | undefined> {
    return new Promise((resolve) => {
      const end = (answer: boolean | undefined): void => {
        timer.cancel()
        socket.off('message', hear).off('error', gone).off('close', gone)
        resolve(answer)
      }
      const gone = (): void => end(false)
      const hear = (message: Buffer): void => {
        const code = message.byteLength < 4 ? CODE.error : message.readUInt16BE()
        if (code === CODE.error) end(false)
        else if (code === CODE.acknowledge && message.readUInt16BE(2) === block) end(true)
      }
      const timer = this.#deps.clock.setTimer(ANSWER_MS, () => end(undefined))
      socket.on('message', hear).on('error', gone).on('close', gone)
    })
  }
}

function packet(code: number, number: number, rest: Uint8Array): Buffer {
  const head = Buffer.alloc(4)
  head.writeUInt16BE(code)
  head.writeUInt16BE(number, 2)
  return Buffer.concat([head, rest])
}

function optionsIn(words: readonly string[]): Map<string, string> {
  const options = new Map<string, string>()
  for (let at = 0; at + 1 < words.length; at += 2)
    options.set((words[at] ?? '').toLowerCase(), words[at + 1] ?? '')
  return options
}
