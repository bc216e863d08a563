/** Passes a build's log on in whole lines. */
import { StringDecoder } from 'node:string_decoder'
import type { NixBuildLog } from './session.ts'

/** An unfinished line is sent when it reaches this length. */
const LINE_CHARS_MAX = 64 * 1024

/** `send` gets at least one line, without newlines. */
export function lineLog(send: (lines: readonly string[]) => Promise<void>): NixBuildLog {
  const decoder = new StringDecoder()
  let rest = ''
  return {
    async write(bytes) {
      const lines = (rest + decoder.write(bytes)).split('\n')
      rest = (lines.at(-1) ?? '').length < LINE_CHARS_MAX ? (lines.pop() ?? '') : ''
      if (lines.length > 0) await send(lines)
    },
    async end() {
      if (rest !== '') await send([rest])
    },
  }
}
