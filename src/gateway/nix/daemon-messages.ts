/** The messages that precede a response in the protocol of `nix-daemon`: notices, build logs and errors. */
import { StringDecoder } from 'node:string_decoder'
import { MeshError, messageOf } from '../../base/errors.ts'
import { encodeFields, type CommandField } from './command-reader.ts'
import type { NixBuildLog, BuildObserver, NixClient } from './session.ts'

const MESSAGE = {
  text: 0x6f6c6d67,
  last: 0x616c7473,
  error: 0x63787470,
  start: 0x53545254,
  stop: 0x53544f50,
  result: 0x52534c54,
} as const
const LEVEL = { error: 0, info: 3 } as const
const BUILD_ACTIVITY = 105
const LOG_LINE_RESULT = 101
/** An unfinished log line is sent when it reaches this length. */
const LINE_CHARS_MAX = 64 * 1024

/** Encodes a list in which each value follows its type. */
const typed = (...values: readonly (number | string)[]): CommandField[] => [
  values.length,
  ...values.flatMap((value) => [typeof value === 'number' ? 0 : 1, value]),
]

export const errorTextOf = (error: unknown): string =>
  error instanceof MeshError
    ? [`${error.code}: ${error.message}`, ...error.hints].join('\n')
    : messageOf(error)

/** Nix merges the activities of all its connections, so their ids must differ. Its own ids are above 2^32. */
let lastActivity = 0

export class DaemonMessages implements BuildObserver {
  readonly #client: NixClient
  readonly signal: AbortSignal
  #sending: Promise<void> = Promise.resolve()

  constructor(client: NixClient) {
    this.#client = client
    this.signal = client.signal
  }

  /** Ends the messages of an operation, and sends its response. */
  respond(fields: readonly CommandField[]): Promise<void> {
    return this.#send([MESSAGE.last, ...fields])
  }

  /** Ends an operation with an error, which has no source position and no traces. */
  fail(error: unknown): Promise<void> {
    return this.#send([MESSAGE.error, 'Error', LEVEL.error, 'Error', errorTextOf(error), 0, 0])
  }

  notice(text: string): void {
    // If the client has left, the response fails too.
    this.#send([MESSAGE.text, `mesh: ${text}\n`]).catch(() => undefined)
  }

  async started(derivation: string, node: string): Promise<NixBuildLog> {
    const id = ++lastActivity
    const text =
      node === '' ? `cache hit for '${derivation}'` : `building '${derivation}' on '${node}'`
    await this.#send([
      MESSAGE.start,
      id,
      LEVEL.info,
      BUILD_ACTIVITY,
      text,
      ...typed(derivation, node, 1, 1),
      0,
    ])
    const lineOf = (line: string): CommandField[] => [
      MESSAGE.result,
      id,
      LOG_LINE_RESULT,
      ...typed(line),
    ]
    const decoder = new StringDecoder()
    let rest = ''
    return {
      write: async (bytes) => {
        const lines = (rest + decoder.write(bytes)).split('\n')
        rest = (lines.at(-1) ?? '').length < LINE_CHARS_MAX ? (lines.pop() ?? '') : ''
        if (lines.length > 0) await this.#send(lines.flatMap(lineOf))
      },
      end: () => this.#send([...(rest === '' ? [] : lineOf(rest)), MESSAGE.stop, id]),
    }
  }

  #send(fields: readonly CommandField[]): Promise<void> {
    return (this.#sending = this.#sending.then(() => this.#client.write(encodeFields(fields))))
  }
}
