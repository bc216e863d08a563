/**
 * Splits an API response into rows, so that only changed rows need to be sent. List entries are keyed by their id, and
 * other properties by name.
 */

/** Rows keyed by property (`totals`) or list entry (`nodes/PEER`). The list itself has an empty row (`nodes`). */
export type ResponseRows = ReadonlyMap<string, unknown>

/** Properties that can identify a list entry, in order of preference. */
const IDENTITIES = ['id', 'peerId', 'digest', 'url', 'user', 'text', 'at', 'name'] as const

export function responseToRows(answer: unknown): Map<string, unknown> {
  const rows = new Map<string, unknown>()
  const properties = Array.isArray(answer) ? { '': answer } : Object(answer)
  for (const [name, value] of Object.entries(properties)) {
    const entries = Array.isArray(value) ? byIdentity(value) : undefined
    rows.set(name, entries === undefined ? value : [])
    for (const [id, entry] of entries ?? []) rows.set(`${name}/${id}`, entry)
  }
  return rows
}

/** Reassembles a response from its rows. List entries keep the order of their rows. */
export function responseFromRows(rows: ResponseRows): unknown {
  const answer: Record<string, unknown> = {}
  const lists = new Map<string, unknown[]>()
  for (const [key, value] of rows) {
    if (key.includes('/')) continue
    const list: unknown[] | undefined = Array.isArray(value) ? [...value] : undefined
    answer[key] = list ?? value
    if (list !== undefined) lists.set(key, list)
  }
  for (const [key, value] of rows) {
    const at = key.indexOf('/')
    if (at !== -1) lists.get(key.slice(0, at))?.push(value)
  }
  return answer[''] ?? answer
}

/** Indexes list entries by id. Returns undefined if an id is missing or duplicated. */
function byIdentity(list: readonly unknown[]): ReadonlyMap<string, unknown> | undefined {
  const entries = new Map<string, unknown>()
  for (const entry of list) {
    const id = identityOf(entry)
    if (id === undefined || entries.has(id)) return undefined
    entries.set(id, entry)
  }
  return entries
}

function identityOf(entry: unknown): string | undefined {
  if (typeof entry !== 'object' || entry === null) return undefined
  const properties: Readonly<Record<string, unknown>> = { ...entry }
  for (const name of IDENTITIES) {
    const id = properties[name]
    if (typeof id === 'string' || typeof id === 'number') return String(id)
  }
  return undefined
}
