/**
 * Full-screen terminal mode for a live view: alternate screen, key presses and resize events. The terminal is restored
 * on exit and while the program is suspended.
 */
import type { Context } from '../../client/invocation/context.ts'
import { readKeys } from './keys.ts'

const ENTER = '\x1b[?1049h\x1b[?25l\x1b[2J'
const LEAVE = '\x1b[?25h\x1b[?1049l'

export interface Screen extends Disposable {
  /** Replaces what is shown; lines beyond the last row are not drawn. */
  paint(lines: readonly string[]): void
}

export interface ScreenEvents {
  readonly onKey: (key: string) => void
  /** Called on resize, and when the screen is restored after a suspend. */
  readonly onResize: () => void
}

export function openScreen(context: Context, { onKey, onResize }: ScreenEvents): Screen {
  const { stdout } = context
  let isShown = false
  let isOpen = false
  const keys = readKeys(context, {
    onKey,
    onEnter() {
      isShown = true
      void stdout.write(ENTER)
      if (isOpen) onResize()
    },
    onLeave() {
      isShown = false
      void stdout.write(LEAVE)
    },
  })
  isOpen = true
  stdout.onResize(() => {
    if (isShown) onResize()
  })
  return {
    paint(lines) {
      if (!isShown) return
      const shown = lines.slice(0, stdout.rows())
      // Erase only the rest of each line, because clearing the screen first causes flicker.
      void stdout.write(`\x1b[H${shown.map((line) => `${line}\x1b[K`).join('\r\n')}\x1b[J`)
    },
    [Symbol.dispose]: () => keys[Symbol.dispose](),
  }
}
