/** Converts ANSI colours to CSS classes, and removes all other control sequences. */

export interface StyledTextRun {
  readonly text: string
  /** Space-separated CSS classes; empty for plain text. */
  readonly classes: string
}

/** CSI, OSC and other escapes; the first group has the numbers of a sequence that sets colours. */
const ESCAPES =
  // oxlint-disable-next-line no-control-regex
  /\x1b(?:\[([\d;:]*)m|\[[\x20-\x3f]*[\x40-\x7e]|\][^\x07\x1b\n]*(?:\x07|\x1b\\)?|[PX^_][^\x1b\n]*(?:\x1b\\)?|[\x20-\x2f]*[\x30-\x7e]|$)/g
// oxlint-disable-next-line no-control-regex
const CONTROLS = /[\x00-\x08\x0b-\x1f\x7f]/g

interface Pen {
  isBold: boolean
  isDim: boolean
  isUnderlined: boolean
  /** ANSI colour from 0 to 15; undefined for the default colour. */
  colour: number | undefined
}

const plain = (): Pen => ({ isBold: false, isDim: false, isUnderlined: false, colour: undefined })

/** Splits text into runs of equal style. A style continues across lines until it is reset. */
export function parseAnsiStyles(text: string): StyledTextRun[] {
  const runs: StyledTextRun[] = []
  const pen = plain()
  let from = 0
  const add = (to: number): void => {
    const segment = text.slice(from, to).replace(CONTROLS, '')
    if (segment !== '') runs.push({ text: segment, classes: classesOf(pen) })
  }
  for (const match of text.matchAll(ESCAPES)) {
    add(match.index)
    from = match.index + match[0].length
    if (match[1] !== undefined) set(pen, match[1])
  }
  add(text.length)
  return runs
}

/** Strips escape sequences, so that they do not interfere with searches. */
export const withoutEscapes = (text: string): string =>
  text.includes('\x1b') ? text.replace(ESCAPES, '') : text

function classesOf({ isBold, isDim, isUnderlined, colour }: Pen): string {
  return [
    ...(colour === undefined ? [] : [`fg${colour}`]),
    ...(isBold ? ['bold'] : []),
    ...(isDim ? ['dim'] : []),
    ...(isUnderlined ? ['underlined'] : []),
  ].join(' ')
}

function set(pen: Pen, numbers: string): void {
  const codes = numbers.split(/[;:]/).map(Number)
  for (let at = 0; at < codes.length; at++) {
    const code = codes[at] ?? 0
    if (code === 0) Object.assign(pen, plain())
    else if (code === 1) pen.isBold = true
    else if (code === 2) pen.isDim = true
    else if (code === 4) pen.isUnderlined = true
    else if (code === 22) pen.isBold = pen.isDim = false
    else if (code === 24) pen.isUnderlined = false
    else if (code >= 30 && code <= 37) pen.colour = code - 30
    else if (code === 39) pen.colour = undefined
    else if (code >= 90 && code <= 97) pen.colour = code - 82
    else if (code === 38 || code === 48) {
      const isIndexed = codes[at + 1] === 5
      const colour = isIndexed
        ? nearestOf(codes[at + 2] ?? 0)
        : nearest(codes[at + 2] ?? 0, codes[at + 3] ?? 0, codes[at + 4] ?? 0)
      if (code === 38) pen.colour = colour
      at += isIndexed ? 2 : 4
    }
  }
}

/** Maps a 256-colour index to the nearest of the 16 basic colours. */
function nearestOf(index: number): number {
  if (index < 16) return index
  if (index > 231) return nearest(...grey(8 + 10 * (index - 232)))
  const level = (step: number): number => (step === 0 ? 0 : 55 + 40 * step)
  const cube = index - 16
  return nearest(level(Math.floor(cube / 36)), level(Math.floor(cube / 6) % 6), level(cube % 6))
}
const grey = (level: number): [number, number, number] => [level, level, level]

/** Maps RGB to a basic colour, with one bit each for red, green, blue and brightness. */
function nearest(red: number, green: number, blue: number): number {
  const most = Math.max(red, green, blue)
  if (most < 64) return 8
  const isOn = (segment: number): boolean => segment > most / 2
  const hue = (isOn(red) ? 1 : 0) + (isOn(green) ? 2 : 0) + (isOn(blue) ? 4 : 0)
  return most > 192 ? hue + 8 : hue
}
