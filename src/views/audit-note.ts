/** Formats the note of an audit entry for display. */
import { formatTimeLimit, formatSize } from '../base/units.ts'

const DIGEST = /^[0-9a-f]{64}$/
const DIGEST_SHOWN = 12

/** Formats a JSON request body as a list of its simple fields. Other notes are returned unchanged. */
export function auditNoteText(note: string): string {
  let body: unknown
  try {
    body = note.startsWith('{') ? JSON.parse(note) : undefined
  } catch {
    return note // The note is truncated JSON or free text.
  }
  if (typeof body !== 'object' || body === null) return note
  return Object.entries(body)
    .map(([name, value]) => named(name, value))
    .filter((text) => text !== '')
    .join(', ')
}

function named(name: string, value: unknown): string {
  const words = name
    .replace(/(?:WallMs|Ms|Bytes)$/, '')
    .replace(/[A-Z]/g, (letter) => ` ${letter.toLowerCase()}`)
  if (Array.isArray(value)) return value.length === 0 ? '' : `${words} ${value.join(' ')}`
  if (typeof value === 'number') {
    if (name.endsWith('WallMs'))
      return `${words} ${value === 0 ? 'ever' : new Date(value).toJSON()}`
    if (name.endsWith('Ms')) return `${words} ${formatTimeLimit(value)}`
    return `${words} ${name.endsWith('Bytes') ? formatSize(value) : value}`
  }
  if (typeof value === 'boolean') return value ? words : `${words} no`
  if (typeof value !== 'string' || value === '') return ''
  return `${words} ${DIGEST.test(value) ? value.slice(0, DIGEST_SHOWN) : value}`
}
