/** Word wrapping for an 80-column terminal. */

/** Wraps `text` into lines that start with `indent`. An overlong word gets its own line. */
export function wrap(text: string, indent: string, width = 79): string[] {
  const lines: string[] = []
  let line = indent
  for (const word of text.split(' ')) {
    const isFirst = line === indent
    if (!isFirst && line.length + 1 + word.length > width) {
      lines.push(line)
      line = indent + word
    } else line += isFirst ? word : ` ${word}`
  }
  return [...lines, line]
}
