/** Text bars and sparklines. */
import type { Style } from './style.ts'

/** Draws a bar of `width` characters, filled to `part / whole`. A nonzero share fills at least one character. */
export function bar(style: Style, amount: number, whole: number, width: number): string {
  const share = whole > 0 ? Math.min(1, Math.max(0, amount / whole)) : 0
  const filled = share === 0 ? 0 : Math.max(1, Math.round(share * width))
  const [full, empty] = style.unicode ? ['█', '░'] : ['#', '.']
  return full.repeat(filled) + empty.repeat(width - filled)
}

/** Sparkline levels from low to high, each a single UTF-16 code unit. */
const STEPS = { unicode: '▁▂▃▄▅▆▇█', ascii: '_.-:=+*#' } as const

/** Draws one character per sample, scaled from 0 to `top`. */
export function sparkline(style: Style, samples: readonly number[], top: number): string {
  const steps = style.unicode ? STEPS.unicode : STEPS.ascii
  return samples
    .map((sample) => {
      const share = top > 0 ? Math.min(1, Math.max(0, sample / top)) : 0
      return steps[Math.round(share * (steps.length - 1))] ?? ''
    })
    .join('')
}
