/**
 * Splits lines redrawn with carriage returns, such as progress bars, into separate lines for non-terminal output. Each
 * instance handles one stream, which may arrive in chunks.
 */
const RETURN = 0x0d
const NEWLINE = 0x0a

export class CarriageReturnSplitter {
  /** The last byte was a carriage return, which may be the first half of a Windows line end. */
  #isReturned = false
  #isLineStart = true

  push(bytes: Uint8Array): Uint8Array {
    if (!this.#isReturned && !bytes.includes(RETURN)) {
      if (bytes.byteLength > 0) this.#isLineStart = bytes.at(-1) === NEWLINE
      return bytes
    }
    const out: number[] = []
    for (const byte of bytes) {
      if (byte === RETURN) {
        this.#isReturned = true
        continue
      }
      if (this.#isReturned && byte === NEWLINE) out.push(RETURN)
      else if (this.#isReturned && !this.#isLineStart) out.push(NEWLINE)
      this.#isReturned = false
      this.#isLineStart = byte === NEWLINE
      out.push(byte)
    }
    return Uint8Array.from(out)
  }
}

/** The last state of a redrawn line, as a terminal would show it. */
export const applyCarriageReturns = (line: string): string =>
  line.split('\r').findLast((drawn) => drawn !== '') ?? ''
