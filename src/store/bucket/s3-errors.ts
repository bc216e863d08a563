/** Turns the error responses of an S3 server into errors that say what to do. */
import { MeshError } from '../../base/errors.ts'
import { truncateText } from '../../base/truncate-text.ts'

const MESSAGE_CHARS_MAX = 200
const CHECK_KEY = 'check the access key and its permissions'
const CHECK_PLACE = 'check --bucket-region and --bucket-endpoint'

const ADVICE: ReadonlyMap<string, string> = new Map([
  ['NoSuchBucket', 'create the bucket, or correct --bucket'],
  ['RequestTimeTooSkewed', 'set the clock of this machine'],
  ['ExpiredToken', 'renew the credentials'],
  ['AuthorizationHeaderMalformed', CHECK_PLACE],
  ['PermanentRedirect', CHECK_PLACE],
])

const ENTITIES: Readonly<Record<string, string>> = {
  amp: '&',
  lt: '<',
  gt: '>',
  quot: '"',
  apos: "'",
  '#34': '"',
  '#39': "'",
}

export function xmlElementText(xml: string, name: string): string | undefined {
  const text = new RegExp(`<${name}>([^<]*)</${name}>`).exec(xml)?.[1]
  return text?.replaceAll(/&(#?\w+);/g, (all, entity: string) =>
    Object.hasOwn(ENTITIES, entity) ? (ENTITIES[entity] ?? all) : all,
  )
}

export function s3Error(
  { url, base }: { readonly url: string; readonly base: string },
  response: { readonly method: string; readonly statusCode: number; readonly answer: string },
): MeshError {
  const { method, statusCode, answer } = response
  const code = xmlElementText(answer, 'Code') ?? ''
  const words = [statusCode, code, xmlElementText(answer, 'Message')].filter(Boolean).join(' ')
  const said = `${method} got ${truncateText(words.replace(/\.$/, ''), MESSAGE_CHARS_MAX)}`
  const place = `${url} at ${new URL(base).origin}`
  if (statusCode === 507 || /Quota|StorageFull/.test(code))
    return new MeshError(
      'MESH0512',
      `${place} is full: ${said}; make room on the server, or lower --bucket-quota`,
    )
  const isTemporary =
    statusCode >= 500 ||
    [408, 409, 429].includes(statusCode) ||
    /^(?:BadDigest|RequestTimeout|IncompleteBody)$/.test(code)
  const cause = new Error(said)
  if (isTemporary) return new MeshError('MESH0510', `${place} is unavailable: ${said}`, { cause })
  const advice = ADVICE.get(code) ?? ([401, 403].includes(statusCode) ? CHECK_KEY : CHECK_PLACE)
  return new MeshError('MESH0511', `${place} refuses this node: ${said}; ${advice}`, { cause })
}
