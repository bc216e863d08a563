/** Word wrapping. */
import { displayWidth } from './style.ts'

/** Wraps text to `width` columns without splitting words. Continuation lines start with `indent`. */
export function wrap(text: string, width: number, indent = ''): string[] {
  const [lead = ''] = /^ */.exec(text) ?? []
  const lines: string[] = []
  let line = lead
  let isEmpty = true
  for (const word of text.slice(lead.length).split(' ')) {
    if (isEmpty) {
      line += word
    } else if (displayWidth(line) + 1 + displayWidth(word) > width) {
      lines.push(line)
      line = indent + word
    } else {
      line += ` ${word}`
    }
    isEmpty = false
  }
  return [...lines, line]
}
