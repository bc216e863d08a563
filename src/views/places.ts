/** Addresses of the dashboard: its node serves the same document at all of them, and its script shows what they name. */

/** First words of addresses, each a list; after most of them may come what one page is about. */
const PAGES = ['requests', 'jobs', 'queue', 'nodes', 'store', 'caches', 'members', 'audit'] as const

const PLACE = new RegExp(`^/(?:(?:${PAGES.join('|')})(?:/[^/]{0,256})?)?$`)

export const isPlace = (path: string): boolean => PLACE.test(path)
