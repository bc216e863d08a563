/** Reads a secret from the terminal without echoing it. */
import type { Context } from '../../client/invocation/context.ts'
import { readKeys } from './keys.ts'

const END_KEY = '\x04'
const INTERRUPT_KEY = '\x03'
const ERASE_KEYS = ['\x7f', '\b']
const ERASE_LINE_KEY = '\x15'

/** Disables echo, prints `prompt`, and reads until Ctrl-D. Input is truncated to `bytesMax + 1` bytes. */
export async function* readSecretInput(
  context: Pick<Context, 'stdin' | 'stderr' | 'clock'>,
  prompt: string,
  bytesMax: number,
): AsyncGenerator<Uint8Array> {
  const { promise, resolve } = Promise.withResolvers<Uint8Array>()
  const typed: number[] = []
  const keys = readKeys(context, {
    onEnter: () => void context.stderr.write(`${prompt}\n`),
    onKey(key) {
      if (key === END_KEY) {
        keys[Symbol.dispose]()
        resolve(Uint8Array.from(typed))
      } else if (key === INTERRUPT_KEY) {
        keys[Symbol.dispose]()
        process.kill(process.pid, 'SIGINT')
      } else if (ERASE_KEYS.includes(key)) eraseCharacter(typed)
      else if (key === ERASE_LINE_KEY) typed.length = typed.lastIndexOf(0x0a) + 1
      // In raw mode, Enter sends a carriage return.
      else if (typed.length <= bytesMax) typed.push(key === '\r' ? 0x0a : key.charCodeAt(0))
    },
  })
  yield await promise
}

/** Removes the last character, which may span several UTF-8 bytes. */
function eraseCharacter(typed: number[]): void {
  let last = typed.pop()
  while (last !== undefined && last >= 0x80 && last < 0xc0) last = typed.pop()
}
