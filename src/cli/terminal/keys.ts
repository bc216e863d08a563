/**
 * Reads single key presses, for a command that may be suspended, resumed and put into the background.
 *
 * The system stops a command in the background that reads keys or changes how the terminal works. Such a command
 * therefore does neither until its shell brings it to the foreground. However the command ends, the terminal is restored
 * first; only SIGKILL can prevent it.
 */
import type { Timer } from '../../base/clock.ts'
import { isInForeground } from './foreground.ts'
import type { Context } from '../../client/invocation/context.ts'

/** Ctrl-Z and Ctrl-\. Raw mode disables their signals, so this module sends them. */
const STOP_KEY = '\x1a'
const QUIT_KEY = '\x1c'
/** Signals that would end the program without its exit handlers. */
const DEADLY = ['SIGHUP', 'SIGQUIT'] as const
/** How often to check for the foreground. Shells do not signal a running job that they move there. */
const LOOK_MS = 1000

export interface KeyEvents {
  readonly onKey: (key: string) => void
  /** Called when the command gains the terminal: at startup and on each return to the foreground. */
  readonly onEnter?: () => void
  /** Called when the command gives up the terminal, so that it can erase live output. */
  readonly onLeave?: () => void
}

/** Reads key presses until disposed, if stdin is a terminal. */
export function readKeys(
  { stdin, clock }: Pick<Context, 'stdin' | 'clock'>,
  { onKey, onEnter, onLeave }: KeyEvents,
): Disposable {
  let isOurs = false
  const listener = (bytes: Buffer): void => {
    for (const key of bytes.toString('latin1'))
      if (key === STOP_KEY) stop()
      else if (key === QUIT_KEY) die('SIGQUIT')
      else onKey(key)
  }
  const letGo = (): void => {
    isOurs = false
    if (!stdin.isTTY) return
    stdin.off('data', listener)
    stdin.pause()
  }
  const leave = (): void => {
    if (!isOurs) return
    if (stdin.isTTY && isInForeground()) stdin.setRawMode(false)
    letGo()
    onLeave?.()
  }
  const look = (): void => {
    const isInFront = isInForeground()
    if (isOurs && !isInFront) letGo()
    if (isOurs || !isInFront) return
    isOurs = true
    if (stdin.isTTY) {
      // Toggle raw mode, because Node caches the mode and the shell may have changed it.
      stdin.setRawMode(false)
      stdin.setRawMode(true)
      stdin.on('data', listener)
      stdin.resume()
    }
    onEnter?.()
  }
  const stop = (): void => {
    leave()
    // Signal the whole process group, as the terminal would.
    process.kill(0, 'SIGTSTP')
  }
  const continued = (): void => {
    if (isOurs) letGo()
    look()
  }
  const restore = (): void => {
    timer.cancel()
    process.off('exit', restore)
    process.off('SIGCONT', continued)
    for (const signal of DEADLY) process.off(signal, die)
    leave()
  }
  const die = (signal: NodeJS.Signals): void => {
    restore()
    process.kill(process.pid, signal)
  }
  const arm = (): Timer =>
    clock.setTimer(LOOK_MS, () => {
      look()
      timer = arm()
    })
  let timer = arm()
  process.on('exit', restore)
  process.on('SIGCONT', continued)
  for (const signal of DEADLY) process.on(signal, die)
  look()
  return { [Symbol.dispose]: restore }
}
