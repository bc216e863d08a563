/** Parses API paths that other nodes forward for their users. No HTTP server has validated them. */
import { MeshError } from '../../../base/errors.ts'
import { truncateText } from '../../../base/truncate-text.ts'

const SHOWN_CHARS_MAX = 200

/** Parses an API path. Throws MESH0210 if it is malformed. */
export function urlOfPath(path: string): URL {
  const url = URL.parse(path, 'http://mesh')
  if (url === null) throw malformed(path)
  return url
}

/** Percent-decodes a path segment. Throws MESH0210 if it is malformed. */
export function decodePathSegment(word: string): string {
  try {
    return decodeURIComponent(word)
  } catch {
    throw malformed(word)
  }
}

const malformed = (text: string): MeshError =>
  new MeshError(
    'MESH0210',
    `malformed path: ${JSON.stringify(truncateText(text, SHOWN_CHARS_MAX))}`,
  )
