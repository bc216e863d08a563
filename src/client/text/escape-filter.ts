/**
 * Filters escape sequences from build output for display; logs are stored unfiltered. Colours and line redraws may be
 * kept. Everything else is removed: titles, clipboard access (OSC 52), cursor movement, modes and queries.
 */

const ESC = 0x1b
/** Maximum length of a control sequence. A longer one is dropped, and parsing resumes as text. */
const CSI_BYTES_MAX = 64
const STRING_BYTES_MAX = 4096

export interface EscapePolicy {
  /** Whether to keep colours and text attributes. */
  readonly colour: boolean
  /** Whether the output is a terminal. If so, line redraws are kept and other control characters are removed. */
  readonly isTerminal: boolean
}

type State = 'text' | 'escape' | 'intermediate' | 'csi' | 'string' | 'string-escape'

/** A stateful filter for one stream, since escape sequences may be split across chunks. */
export class EscapeFilter {
  readonly #policy: EscapePolicy
  #state: State = 'text'
  #sequence: number[] = []
  #stringBytes = 0
  /** Whether the last byte was 0xC2, which may start a UTF-8 encoded C1 control character. */
  #hasC2 = false

  constructor(policy: EscapePolicy) {
    this.#policy = policy
  }

  push(bytes: Uint8Array): Uint8Array {
    if (this.#state === 'text' && !this.#hasC2 && !this.#mayHide(bytes)) return bytes
    const out: number[] = []
    for (const byte of bytes) this.#next(byte, out)
    return Uint8Array.from(out)
  }

  #mayHide(bytes: Uint8Array): boolean {
    if (bytes.includes(ESC)) return true
    return (
      this.#policy.isTerminal && bytes.some((byte) => byte < 0x20 || byte === 0x7f || byte === 0xc2)
    )
  }

  #next(byte: number, out: number[]): void {
    switch (this.#state) {
      case 'text':
        this.#text(byte, out)
        return
      case 'escape':
        if (byte === 0x5b) this.#begin('csi', [ESC, byte])
        // Control strings (OSC, DCS, APC, PM, SOS) extend to a BEL or a string terminator.
        else if ([0x5d, 0x50, 0x5f, 0x5e, 0x58].includes(byte)) this.#begin('string')
        else if (byte >= 0x20 && byte <= 0x2f) this.#state = 'intermediate'
        else this.#leave(byte, out)
        return
      case 'intermediate':
        if (byte < 0x20 || byte > 0x2f) this.#leave(byte, out)
        return
      case 'csi':
        this.#csi(byte, out)
        return
      case 'string':
        this.#stringBytes += 1
        if (byte === 0x07) this.#state = 'text'
        else if (byte === ESC) this.#state = 'string-escape'
        // End an unterminated string here, or it would hide all later output.
        else if (byte === 0x0a || this.#stringBytes > STRING_BYTES_MAX) {
          this.#state = 'text'
          this.#text(byte, out)
        }
        return
      case 'string-escape':
        if (byte === 0x5c) this.#state = 'text'
        else {
          this.#state = 'escape'
          this.#next(byte, out)
        }
        return
    }
  }

  #begin(state: 'csi' | 'string', sequence: readonly number[] = []): void {
    this.#state = state
    this.#sequence = [...sequence]
    this.#stringBytes = 0
  }

  /** Ends and drops a short escape sequence. A control byte is not part of the sequence and is processed as text. */
  #leave(byte: number, out: number[]): void {
    this.#state = byte === ESC ? 'escape' : 'text'
    if (byte < 0x20 && byte !== ESC) this.#text(byte, out)
  }

  #csi(byte: number, out: number[]): void {
    if (byte >= 0x20 && byte <= 0x3f && this.#sequence.length < CSI_BYTES_MAX) {
      this.#sequence.push(byte)
      return
    }
    if (byte < 0x40 || byte > 0x7e) {
      this.#leave(byte, out)
      return
    }
    this.#state = 'text'
    this.#sequence.push(byte)
    const isPlain = this.#sequence.slice(2, -1).every((each) => each >= 0x30 && each <= 0x3b)
    const isColour = byte === 0x6d && this.#policy.colour
    const isErase = byte === 0x4b && this.#policy.isTerminal
    if (isPlain && (isColour || isErase)) out.push(...this.#sequence)
  }

  #text(byte: number, out: number[]): void {
    if (this.#hasC2) {
      this.#hasC2 = false
      if (byte >= 0x80 && byte <= 0x9f) {
        if (byte === 0x9b) this.#begin('csi', [ESC, 0x5b])
        else if ([0x9d, 0x90, 0x9f, 0x9e, 0x98].includes(byte)) this.#begin('string')
        return
      }
      // Drop a lone 0xC2, which could otherwise combine with a later byte into a control character.
      if (byte >= 0xa0 && byte <= 0xbf) out.push(0xc2)
    }
    if (byte === ESC) this.#state = 'escape'
    else if (!this.#policy.isTerminal) out.push(byte)
    else if (byte === 0xc2) this.#hasC2 = true
    // Keep printable bytes, backspace, tab, line feed and carriage return.
    else if ((byte >= 0x20 && byte !== 0x7f) || (byte >= 0x08 && byte <= 0x0a) || byte === 0x0d)
      out.push(byte)
  }
}
