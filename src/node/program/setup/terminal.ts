/** Interactive line prompts on a terminal. */
import type { ReadStream, WriteStream } from 'node:tty'

export interface Terminal extends Disposable {
  show(text: string): void
  /** Prompts for a line and returns it trimmed, or undefined after ^C or ^D. */
  ask(prompt: string): Promise<string | undefined>
  /** Cancels the current and all later prompts, like ^C. */
  interrupt(): void
}

/** Maximum number of typed-ahead lines; further lines are dropped. */
const LINES_AHEAD_MAX = 64

/** Opens the terminal, or returns undefined unless both streams are TTYs. Until disposal, ^C raises no SIGINT. */
export function openTerminal(input: ReadStream, output: WriteStream): Terminal | undefined {
  if (!input.isTTY || !output.isTTY) return undefined
  // Loaded lazily, to keep it out of daemon startup.
  const { createInterface } = process.getBuiltinModule('node:readline')
  const lines = createInterface({ input, output, historySize: 0 })
  const ahead: string[] = []
  let waiting: ((line: string | undefined) => void) | undefined
  let isOver = false
  const give = (line: string | undefined): void => {
    const taker = waiting
    waiting = undefined
    taker?.(line)
  }
  const end = (): void => {
    isOver = true
    give(undefined)
  }
  lines.on('line', (text) => {
    const line = text.trim()
    if (waiting !== undefined) give(line)
    else if (ahead.length < LINES_AHEAD_MAX) ahead.push(line)
  })
  lines.on('SIGINT', end)
  lines.on('close', end)
  return {
    show: (text) => void output.write(text),
    ask(prompt) {
      if (isOver) return Promise.resolve(undefined)
      const next = ahead.shift()
      if (next !== undefined) {
        output.write(`${prompt}${next}\n`)
        return Promise.resolve(next)
      }
      lines.setPrompt(prompt)
      lines.prompt()
      return new Promise((resolve) => (waiting = resolve))
    },
    interrupt: end,
    [Symbol.dispose]: () => lines.close(),
  }
}
