/** The messages that precede a response in the protocol of `nix-daemon`: notices, build logs and errors. */
import { MeshError, messageOf } from '../../base/errors.ts'
import { parseBuilderLine } from '../../nix/builds/builder-messages.ts'
import { encodeFields, type CommandField } from './command-reader.ts'
import { lineLog } from './line-log.ts'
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
const RESULT = { logLine: 101, phase: 104 } as const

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
    const resultOf = (printed: string): CommandField[] => {
      const line = parseBuilderLine(printed)
      if (line.kind === 'silent') return []
      return line.kind === 'phase'
        ? [MESSAGE.result, id, RESULT.phase, ...typed(line.phase)]
        : [MESSAGE.result, id, RESULT.logLine, ...typed(line.text)]
    }
    const log = lineLog((lines) => this.#send(lines.flatMap(resultOf)))
    return { ...log, end: () => log.end().then(() => this.#send([MESSAGE.stop, id])) }
  }

  #send(fields: readonly CommandField[]): Promise<void> {
    return (this.#sending = this.#sending.then(() => this.#client.write(encodeFields(fields))))
  }
}
