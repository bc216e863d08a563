/** Sorts the user's substituters into those that workers can download from, and those that only this machine can. */
import { request } from 'undici'
import { isAbsentStatus, readNarInfoText } from '../../nix/caches/narinfo.ts'
import { hasLogin, openRedirectingAgent, withoutPassword } from '../../io/net/external-http.ts'
import { decodedBodyOf } from '../../nix/archives/content-encoding.ts'

const ANSWER_MS = 10_000
const PRIORITY_DEFAULT = 50
const THIS_MACHINE = new Set(['localhost', '127.0.0.1', '[::1]'])

const isHttp = (text: string): boolean => /^https?:/.test(text) && URL.canParse(text)

/** Returns the public substituters by priority, each with a trailing slash, and the others. */
export async function sortSubstituters(
  urls: readonly string[],
): Promise<{ readonly urls: readonly string[]; readonly privateUrls: readonly string[] }> {
  const all = await Promise.all(urls.map(describePublic))
  const open = all
    .filter((cache) => cache !== undefined)
    .toSorted((a, b) => a.priority - b.priority)
  return {
    urls: [...new Set(open.map(({ url }) => url))],
    privateUrls: urls.filter((_, at) => all[at] === undefined),
  }
}

async function describePublic(
  text: string,
): Promise<{ readonly url: string; readonly priority: number } | undefined> {
  if (!isHttp(text) || hasLogin(text)) return undefined
  const { hostname, origin, pathname, searchParams } = new URL(text)
  // A trusted substituter needs no signatures, and mesh accepts nothing without one.
  if (THIS_MACHINE.has(hostname) || searchParams.has('trusted')) return undefined
  const url = origin + pathname.replace(/\/*$/, '/')
  const response = await readCacheInfo(url)
  // The lookups retry, and report a failure that lasts.
  if (response === undefined) return { url, priority: PRIORITY_DEFAULT }
  if (response.status === 401 || isAbsentStatus(response.status)) return undefined
  const priority = searchParams.get('priority') ?? /^Priority: (\d+)/m.exec(response.info)?.[1]
  return { url, priority: Number(priority ?? PRIORITY_DEFAULT) }
}

/** Throws if a substituter responds with a server error. Nix skips such a one, as if it had no paths. */
export async function checkSubstituters(urls: readonly string[]): Promise<void> {
  for (const url of urls.filter(isHttp)) {
    const { status = 0 } = (await readCacheInfo(url)) ?? {}
    if (status >= 500 || status === 429)
      throw new Error(`${withoutPassword(url)}: HTTP status ${status}`)
  }
}

/** Returns undefined if the cache does not respond. */
async function readCacheInfo(
  url: string,
): Promise<{ readonly status: number; readonly info: string } | undefined> {
  const { origin, pathname } = new URL(url)
  const dispatcher = openRedirectingAgent(url, {
    connectMs: ANSWER_MS,
    headersTimeout: ANSWER_MS,
    bodyTimeout: ANSWER_MS,
  })
  try {
    const response = await request(origin + pathname.replace(/\/*$/, '/nix-cache-info'), {
      dispatcher,
    })
    return { status: response.statusCode, info: await readNarInfoText(decodedBodyOf(response)) }
  } catch {
    return undefined
  } finally {
    await dispatcher.destroy()
  }
}
