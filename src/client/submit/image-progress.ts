/** Shows the progress of long operations: one updating line on a terminal, periodic lines otherwise. */
import { formatSize, plural } from '../../base/units.ts'
import type { Context } from '../invocation/context.ts'

const TERMINAL_MS = 200
const PLAIN_MS = 10_000

type Where = Pick<Context, 'clock' | 'stderr'>

export class ProgressLine {
  readonly #context: Where
  #saidAtMs: number
  #isShown = false

  constructor(context: Where) {
    this.#context = context
    this.#saidAtMs = context.clock.nowMs()
  }

  /** Shows a progress update, rate-limited. `text` is called only if the update is printed. */
  async show(text: () => string): Promise<void> {
    const { clock, stderr } = this.#context
    const nowMs = clock.nowMs()
    if (nowMs - this.#saidAtMs < (stderr.isTty ? TERMINAL_MS : PLAIN_MS)) return
    this.#saidAtMs = nowMs
    this.#isShown = stderr.isTty
    // Truncate to the terminal width, because a carriage return cannot overwrite a line that has wrapped.
    const width = (stderr.columns() ?? Infinity) - 1
    await stderr.write(stderr.isTty ? `\r\u001B[K${text().slice(0, width)}` : `${text()}\n`)
  }

  async end(): Promise<void> {
    if (this.#isShown) await this.#context.stderr.write('\r\u001B[K')
    this.#isShown = false
  }
}

export class FileProgress {
  readonly #line: ProgressLine
  readonly #verb: string
  #fileCount = 0
  #sizeBytes = 0

  /** `verb` starts the progress line, as in "read 3 files". */
  constructor(context: Where, verb: string) {
    this.#line = new ProgressLine(context)
    this.#verb = verb
  }

  add(sizeBytes: number): Promise<void> {
    this.#fileCount += 1
    this.#sizeBytes += sizeBytes
    return this.#line.show(
      () => `${this.#verb} ${plural(this.#fileCount, 'file')}, ${formatSize(this.#sizeBytes)}`,
    )
  }

  end(): Promise<void> {
    return this.#line.end()
  }
}
