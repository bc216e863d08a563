/**
 * Text encodings of clients. Bazel before 5.2 sends UTF-8 bytes as Latin-1 characters: "é" arrives as "Ã©", and names
 * in results must be encoded the same way.
 */
export interface ClientEncoding {
  readonly name: string
  read(text: string): string
  write(text: string): string
}

export const UTF8_CLIENT_ENCODING: ClientEncoding = {
  name: 'unicode',
  read: (text) => text,
  write: (text) => text,
}

const decoder = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true })
const IS_ASCII = /^[\0-\x7f]*$/
const IS_LATIN = /^[\0-\xff]*$/

export const LEGACY_BAZEL_ENCODING: ClientEncoding = {
  name: 'latin',
  read(text) {
    if (IS_ASCII.test(text) || !IS_LATIN.test(text)) return text
    try {
      return decoder.decode(Buffer.from(text, 'latin1'))
    } catch {
      return text
    }
  },
  write: (text) => (IS_ASCII.test(text) ? text : Buffer.from(text).toString('latin1')),
}

/** Returns the client's text encoding. A self-built Bazel may report no version, and then counts as old. */
export function clientEncodingOf({
  tool,
  version,
}: {
  readonly tool: string
  readonly version: string
}): ClientEncoding {
  const [, major = 0, minor = 0] = (/^(\d+)\.(\d+)/.exec(version) ?? []).map(Number)
  const isFixed = major > 5 || (major === 5 && minor >= 2)
  return tool === 'bazel' && !isFixed ? LEGACY_BAZEL_ENCODING : UTF8_CLIENT_ENCODING
}
