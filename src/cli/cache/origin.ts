/** The address at which a build tool finds the caches: `https://HOST[:PORT]`. */
import { MeshError } from '../../base/errors.ts'

/** `URL` also accepts hosts with quotes and `$`, and an origin is pasted into shells and scripts. */
const ORIGIN = /^https?:\/\/(?:[a-z0-9_.-]+|\[[0-9a-f:.]+\])(?::\d+)?$/

/** Without a slash at its end; undefined for a text that is not just an origin. */
export function parseOrigin(text: string): string | undefined {
  const url = URL.parse(text)
  const isOrigin = url !== null && url.href === `${url.origin}/` && ORIGIN.test(url.origin)
  return isOrigin ? url.origin : undefined
}

/** `source` is the option or variable that has the text. Throws MESH0002. */
export function originOf(source: string, text: string): string {
  const origin = parseOrigin(text)
  if (origin !== undefined) return origin
  // The text is not repeated where it may hold a token.
  const given = text.includes('@') ? source : `${source} ${text}`
  throw new MeshError(
    'MESH0002',
    `${given}: expected https://HOST[:PORT], without a user or a path`,
  )
}

export const isPlain = (origin: string): boolean => origin.startsWith('http:')
