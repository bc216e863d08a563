/** The dashboard's URL paths. The node serves the same document for all of them, and the script does the routing. */

/** The first path segments, each a list page. Most accept a second segment for a detail page. */
const PAGES = [
  'requests',
  'sets',
  'jobs',
  'queue',
  'nodes',
  'store',
  'caches',
  'members',
  'audit',
] as const

const PLACE = new RegExp(`^/(?:(?:${PAGES.join('|')})(?:/[^/]{0,256})?)?$`)

export const isDashboardPath = (path: string): boolean => PLACE.test(path)
