/** Sorts the user's substituters into those that workers can download from, and those that only this machine can. */
import { request } from 'undici'
import { isAbsentStatus, readNarInfoText } from '../../nix/narinfo.ts'
import { hasLogin, openRedirectingAgent } from '../../io/net/external-http.ts'

const ANSWER_MS = 10_000
const PRIORITY_DEFAULT = 50
const THIS_MACHINE = new Set(['localhost', '127.0.0.1', '[::1]'])

/** Returns the public substituters by priority, each with a trailing slash, and whether there are others. */
export async function sortSubstituters(
  urls: readonly string[],
): Promise<{ readonly urls: readonly string[]; readonly hasPrivate: boolean }> {
  const all = await Promise.all(urls.map(describePublic))
  const open = all
    .filter((cache) => cache !== undefined)
    .toSorted((a, b) => a.priority - b.priority)
  return { urls: [...new Set(open.map(({ url }) => url))], hasPrivate: open.length < all.length }
}

async function describePublic(
  text: string,
): Promise<{ readonly url: string; readonly priority: number } | undefined> {
  if (!/^https?:/.test(text) || !URL.canParse(text) || hasLogin(text)) return undefined
  const { hostname, origin, pathname, searchParams } = new URL(text)
  // A trusted substituter needs no signatures, and mesh accepts nothing without one.
  if (THIS_MACHINE.has(hostname) || searchParams.has('trusted')) return undefined
  const url = origin + pathname.replace(/\/*$/, '/')
  const dispatcher = openRedirectingAgent(url, {
    connectMs: ANSWER_MS,
    headersTimeout: ANSWER_MS,
    bodyTimeout: ANSWER_MS,
  })
  try {
    const { statusCode, body } = await request(`${url}nix-cache-info`, { dispatcher })
    const info = await readNarInfoText(body)
    if (statusCode === 401 || isAbsentStatus(statusCode)) return undefined
    return {
      url,
      priority: Number(
        searchParams.get('priority') ?? /^Priority: (\d+)/m.exec(info)?.[1] ?? PRIORITY_DEFAULT,
      ),
    }
  } catch {
    // The lookups retry, and report a failure that lasts.
    return { url, priority: PRIORITY_DEFAULT }
  } finally {
    await dispatcher.destroy()
  }
}
