/** The address at which a build tool finds the caches: `https://HOST[:PORT]`. */
import { MeshError } from '../../base/errors.ts'

/** Stricter than `URL`, which allows quotes and `$` in hosts, because origins are pasted into shell scripts. */
const ORIGIN = /^https?:\/\/(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::\d+)?$/

/** Returns the origin without a trailing slash, or undefined if `text` is not a bare origin. */
export function parseOrigin(text: string): string | undefined {
  const url = URL.parse(text)
  const isOrigin = url !== null && url.href === `${url.origin}/` && ORIGIN.test(url.origin)
  return isOrigin ? url.origin : undefined
}

/** Parses an origin. Throws MESH0002, naming `source`, the option or variable that the text came from. */
export function parseOriginOrThrow(source: string, text: string): string {
  const origin = parseOrigin(text)
  if (origin !== undefined) return origin
  // Do not echo a URL that may contain a token.
  const given = text.includes('@') ? source : `${source} ${text}`
  throw new MeshError(
    'MESH0002',
    `${given}: expected https://HOST[:PORT], without a user or a path`,
  )
}

export const isPlainHttp = (origin: string): boolean => origin.startsWith('http:')
