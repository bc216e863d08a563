/** Progress bars in logs when the output is not a terminal. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  applyCarriageReturns,
  CarriageReturnSplitter,
} from '../../../src/client/text/carriage-return-splitter.ts'

test('carriage-return-splitter: each redraw becomes its own line, for any chunking', () => {
  const lines: readonly (readonly [printed: string, seen: string])[] = [
    ['33%\r66%\r99%\n', '33%\n66%\n99%\n'],
    ['\r33%\r66%\ndone\n', '33%\n66%\ndone\n'],
    ['windows\r\nlines\r\r\n', 'windows\r\nlines\r\n'],
    ['plain\n', 'plain\n'],
    ['left\r', 'left'],
  ]
  for (const [printed, seen] of lines) {
    assert.equal(
      Buffer.from(new CarriageReturnSplitter().push(Buffer.from(printed))).toString(),
      seen,
    )
    const inPieces = new CarriageReturnSplitter()
    const pieces = [...Buffer.from(printed)].map((byte) => inPieces.push(Uint8Array.of(byte)))
    assert.equal(Buffer.concat(pieces).toString(), seen)
  }
})

test('carriage-return-splitter: a line redrawn with carriage returns reduces to what a terminal would finally show', () => {
  const shown = { '\r33%\r99%': '99%', 'a\r': 'a', plain: 'plain', '': '', '\r': '' }
  for (const [line, last] of Object.entries(shown)) assert.equal(applyCarriageReturns(line), last)
})
