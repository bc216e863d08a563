/** The progress display of `mesh submit` on stderr, in its modes tty, plain, json and quiet. */
import type { Timer } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { isInForeground } from '../terminal/foreground.ts'
import type { Event, RequestView } from '../../wire/api/api.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import type { Context, Output } from '../../client/invocation/context.ts'
import { displayWidth } from '../../base/display-width.ts'
import {
  failureLines,
  heartbeatLine,
  logTailLines,
  liveDisplayLines,
  summaryLines,
  transitionLine,
} from './lines.ts'
import { ProgressState, transitionTimeOf, type Transition } from './state.ts'

const MODES = ['auto', 'tty', 'plain', 'json', 'quiet'] as const

const TTY_LOG_LINES = 12
const PLAIN_LOG_LINES = 20
const HEARTBEAT_MS = 30_000
/** Repaint at most ten times a second, and at least once a second to update elapsed times. */
const REPAINT_MS = 100
const TICK_MS = 1000
const COLUMNS_DEFAULT = 80

export interface Progress {
  event(event: Event): void
  /** Prints a message from the client itself. */
  notice(text: string): void
  /** Temporarily erases the live region so that other code can use the terminal. */
  hide(): void
  /** Stops live updates. If the request has ended, prints its failures and summary. */
  finish(request: RequestView | undefined): void
}

const nothing = (): void => undefined
export const NO_PROGRESS: Progress = {
  event: nothing,
  notice: nothing,
  hide: nothing,
  finish: nothing,
}

/** Opens the display selected by `--progress`, MESH_PROGRESS, or whether stderr is a terminal. Throws MESH0002. */
export function openProgress(
  context: Context,
  asked: string | undefined,
  /** The action of Ctrl-C, shown in the key help. */
  onInterrupt: 'cancel' | 'leave' = 'cancel',
): Progress {
  const mode = MODES.find(
    (candidate) => candidate === (asked ?? (context.env['MESH_PROGRESS'] || 'auto')),
  )
  switch (mode) {
    case undefined:
      throw new MeshError(
        'MESH0002',
        `--progress ${asked ?? context.env['MESH_PROGRESS']}: expected ${MODES.join(', ')}`,
      )
    case 'auto':
      return context.stderr.isTty && context.env['TERM'] !== 'dumb'
        ? new TtyProgress(context, onInterrupt)
        : new PlainProgress(context)
    case 'tty':
      return new TtyProgress(context, onInterrupt)
    case 'plain':
      return new PlainProgress(context)
    case 'json':
      return new JsonProgress(context.stderr)
    case 'quiet':
      return NO_PROGRESS
  }
}

export const isQuiet = ({ env }: Pick<Context, 'env'>, args: Arguments): boolean =>
  (args.text('progress') ?? env['MESH_PROGRESS']) === 'quiet'

export const hasTextProgress = ({ env }: Pick<Context, 'env'>, args: Arguments): boolean =>
  !['quiet', 'json'].includes(args.text('progress') ?? env['MESH_PROGRESS'] ?? '')

/** Writes lines without waiting, so that a slow terminal does not slow the command. */
function writeLines(output: Output, lines: readonly string[]): void {
  if (lines.length > 0) void output.write(`${lines.join('\n')}\n`)
}

class JsonProgress implements Progress {
  readonly #output: Output
  constructor(output: Output) {
    this.#output = output
  }
  event(event: Event): void {
    writeLines(this.#output, [JSON.stringify(event)])
  }
  notice(): void {}
  hide(): void {}
  finish(): void {}
}

/** Progress for log files and CI: one line per state change, and a periodic heartbeat when nothing changes. */
class PlainProgress implements Progress {
  readonly #context: Context
  readonly #state = new ProgressState()
  readonly #folds: boolean
  #heartbeat: Timer | undefined
  #isFinished = false

  constructor(context: Context) {
    this.#context = context
    this.#folds = context.env['GITHUB_ACTIONS'] === 'true'
    this.#rearm()
  }

  event(event: Event): void {
    for (const transition of this.#state.apply(event))
      if (transition.kind !== 'cancelled') this.#print(transition, event.at)
  }

  notice(text: string): void {
    this.#print({ kind: 'notice', text }, this.#nowIso())
  }

  hide(): void {}

  finish(request: RequestView | undefined): void {
    this.#isFinished = true
    this.#heartbeat?.cancel()
    if (request === undefined) return
    const { stderr } = this.#context
    writeLines(stderr, [
      ...failureLines(stderr.style, request),
      ...summaryLines(stderr.style, this.#state, request),
    ])
  }

  #print(transition: Transition, at: string): void {
    const { stderr } = this.#context
    const lines = [
      `${transitionTimeOf(transition, at)} ${transitionLine(stderr.style, transition)}`,
    ]
    if (transition.kind === 'failed') {
      const log = logTailLines(stderr.style, transition.failure, PLAIN_LOG_LINES)
      lines.push(
        ...(this.#folds && log.length > 0
          ? [`::group::log of ${transition.failure.name}`, ...log, '::endgroup::']
          : log),
      )
    }
    writeLines(stderr, lines)
    this.#rearm()
  }

  #rearm(): void {
    this.#heartbeat?.cancel()
    if (this.#isFinished) return
    this.#heartbeat = this.#context.clock.setTimer(HEARTBEAT_MS, () => {
      const { request } = this.#state
      if (request !== undefined)
        writeLines(this.#context.stderr, [
          `${this.#nowIso()} ${heartbeatLine(this.#state, request, this.#context.clock.wallMs())}`,
        ])
      this.#rearm()
    })
  }

  #nowIso(): string {
    return new Date(this.#context.clock.wallMs()).toISOString()
  }
}

/**
 * Progress for terminals: finished jobs scroll above a small live region, without the alternate screen. The region is
 * hidden while the command is in the background, where it would overwrite the user's typing.
 */
class TtyProgress implements Progress {
  readonly #context: Context
  readonly #onInterrupt: 'cancel' | 'leave'
  readonly #state = new ProgressState()
  #shown: readonly string[] = []
  #timer: Timer | undefined
  #paintedAtMs = -Infinity
  #isFinished = false

  constructor(context: Context, onInterrupt: 'cancel' | 'leave') {
    this.#context = context
    this.#onInterrupt = onInterrupt
    context.stderr.onResize(() => this.#schedule(REPAINT_MS))
    this.#schedule(TICK_MS)
  }

  event(event: Event): void {
    // Print no line for accepted or started jobs (shown live), or for cancelled ones (counted at the end).
    const lines = this.#state
      .apply(event)
      .filter(({ kind }) => !['started', 'accepted', 'cancelled'].includes(kind))
      .flatMap((transition) => this.#scrolled(transition, event.at))
    if (lines.length > 0) this.#paint(lines)
    else this.#schedule(REPAINT_MS)
  }

  notice(text: string): void {
    this.#paint(
      this.#scrolled(
        { kind: 'notice', text },
        new Date(this.#context.clock.wallMs()).toISOString(),
      ),
    )
  }

  hide(): void {
    void this.#context.stderr.write(this.#erased())
    this.#shown = []
  }

  finish(request: RequestView | undefined): void {
    this.#isFinished = true
    this.#timer?.cancel()
    const { style } = this.#context.stderr
    this.#paint(
      request === undefined
        ? []
        : [...failureLines(style, request), ...summaryLines(style, this.#state, request)],
    )
  }

  #scrolled(transition: Transition, at: string): string[] {
    const { style } = this.#context.stderr
    const time = new Date(transitionTimeOf(transition, at)).toTimeString().slice(0, 8)
    const lines = [`${time} ${transitionLine(style, transition)}`]
    if (transition.kind === 'failed')
      lines.push(...logTailLines(style, transition.failure, TTY_LOG_LINES))
    return lines
  }

  #schedule(delayMs: number): void {
    if (this.#isFinished) return
    const { clock } = this.#context
    const dueInMs = Math.max(0, this.#paintedAtMs + delayMs - clock.nowMs())
    this.#timer?.cancel()
    this.#timer = clock.setTimer(Math.min(dueInMs, TICK_MS), () => this.#paint([]))
  }

  /** Prints the `scrolled` lines and redraws the live region below them. */
  #paint(scrolled: readonly string[]): void {
    const { stderr, clock } = this.#context
    const region = this.#isFinished || !isInForeground() ? [] : this.#region()
    // Overwrite the region in place, because erasing it first causes flicker.
    const text =
      scrolled.length === 0 && region.length > 0
        ? `${this.#toTop()}${region.map((line) => `${line}\x1b[K\n`).join('')}\x1b[J`
        : `${this.#erased()}${[...scrolled, ...region].map((line) => `${line}\n`).join('')}`
    if (text !== '') void stderr.write(text)
    this.#shown = region
    this.#paintedAtMs = clock.nowMs()
    this.#schedule(TICK_MS)
  }

  #region(): readonly string[] {
    const { stderr, stdin, clock } = this.#context
    return liveDisplayLines(this.#state, {
      style: stderr.style,
      width: this.#width(),
      height: stderr.rows(),
      nowWallMs: clock.wallMs(),
      hasKeys: stdin.isTTY && this.#context.privateNode === undefined,
      onInterrupt: this.#onInterrupt,
    })
  }

  #width(): number {
    return this.#context.stderr.columns() ?? COLUMNS_DEFAULT
  }

  /** Returns the number of rows that the region occupies, including lines wrapped by a window resize. */
  #rows(): number {
    const width = this.#width()
    return this.#shown.reduce(
      (sum, line) => sum + Math.max(1, Math.ceil(displayWidth(line) / Math.max(1, width))),
      0,
    )
  }

  #toTop(): string {
    const rows = this.#rows()
    return rows === 0 ? '' : `\x1b[${rows}A\r`
  }

  /**
   * Returns escapes that erase the region row by row. Erasing the whole screen from its first row would push the region
   * into the scrollback of some terminals.
   */
  #erased(): string {
    const toTop = this.#toTop()
    return toTop === '' ? '' : `${toTop}${'\x1b[K\n'.repeat(this.#rows())}${toTop}`
  }
}
