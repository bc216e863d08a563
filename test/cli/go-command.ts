/** Plays the go command in the GOCACHEPROG protocol, against a real `mesh cache go`. */
import assert from 'node:assert/strict'
import { spawn, type ChildProcessWithoutNullStreams } from 'node:child_process'
import { once } from 'node:events'
import { readFileSync } from 'node:fs'
import { createInterface } from 'node:readline'
import { z } from 'zod'
import { sha256 } from '../../src/wire/core/digest.ts'
import { MESH } from '../support/programs.ts'

const Answer = z.strictObject({
  ID: z.int(),
  KnownCommands: z.array(z.string()).optional(),
  Err: z.string().optional(),
  Miss: z.boolean().optional(),
  OutputID: z.string().optional(),
  Size: z.int().optional(),
  DiskPath: z.string().optional(),
})
type Answer = z.infer<typeof Answer>

const idOf = (bytes: Uint8Array | string): string =>
  Buffer.from(sha256(bytes), 'hex').toString('base64')

/** A GOCACHEPROG client. An action's ID is the sha256 of its name. */
export class GoCommand implements Disposable {
  readonly #child: ChildProcessWithoutNullStreams
  readonly #ended: Promise<unknown[]>
  readonly #waiting = new Map<number, (answer: Answer) => void>()
  #count = 0
  #stderr = ''

  constructor(env: Readonly<Record<string, string>>, ...args: readonly string[]) {
    this.#child = spawn(MESH, ['cache', 'go', ...args], { env })
    this.#ended = once(this.#child, 'close')
    this.#child.stderr.setEncoding('utf8').on('data', (text: string) => (this.#stderr += text))
    createInterface(this.#child.stdout).on('line', (line) => {
      const answer = Answer.parse(JSON.parse(line))
      this.#waiting.get(answer.ID)?.(answer)
    })
  }

  ask(request: object, body: Buffer = Buffer.alloc(0)): Promise<Answer> {
    const ID = ++this.#count
    const size = body.byteLength === 0 ? {} : { BodySize: body.byteLength }
    this.#child.stdin.write(`${JSON.stringify({ ID, ...request, ...size })}\n\n`)
    if (body.byteLength > 0) this.#child.stdin.write(`"${body.toString('base64')}"\n`)
    return Promise.race([
      new Promise<Answer>((resolve) => this.#waiting.set(ID, resolve)),
      // The answer to `close` comes before the end.
      this.#ended.then(() => assert.fail(`it ended without an answer: ${this.#stderr}`)),
    ])
  }

  /** Stores a value and returns its path on disk. */
  async put(action: string, value: Buffer | string): Promise<string> {
    const request = { Command: 'put', ActionID: idOf(action), OutputID: idOf(value) }
    const { DiskPath, Err } = await this.ask(request, Buffer.from(value))
    assert(DiskPath !== undefined, Err)
    assert(readFileSync(DiskPath).equals(Buffer.from(value)))
    return DiskPath
  }

  /** Undefined for a miss. */
  async get(action: string): Promise<Buffer | undefined> {
    const {
      Miss,
      DiskPath = '',
      OutputID,
      Size,
    } = await this.ask({ Command: 'get', ActionID: idOf(action) })
    if (Miss === true) return undefined
    const bytes = readFileSync(DiskPath)
    assert.deepEqual([OutputID, Size], [idOf(bytes), bytes.byteLength])
    return bytes
  }

  /** Resolves with the program's stderr. */
  async close(): Promise<string> {
    await this.ask({ Command: 'close' })
    assert.deepEqual(await this.#ended, [0, null], this.#stderr)
    return this.#stderr
  }

  async kill(): Promise<void> {
    this.#child.kill('SIGKILL')
    await this.#ended
  }

  [Symbol.dispose](): void {
    this.#child.kill('SIGKILL')
  }
}
