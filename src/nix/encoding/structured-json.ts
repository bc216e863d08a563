/** Reproduces Nix's JSON exactly, since outputs may embed it: keys sorted bytewise and numbers kept verbatim. */

/** A number kept as text, since Nix's 64-bit integers do not fit in a double. */
export class JsonNumber {
  readonly text: string

  constructor(text: string) {
    this.text = text
  }
}

export const parseJson = (text: string): unknown =>
  JSON.parse(text, (_key, value: unknown, context?: { readonly source?: string }) =>
    typeof value === 'number' ? new JsonNumber(context?.source ?? `${value}`) : value,
  )

export const isObject = (value: unknown): value is Record<string, unknown> =>
  typeof value === 'object' &&
  value !== null &&
  !Array.isArray(value) &&
  !(value instanceof JsonNumber)

/** Returns the entries sorted bytewise. An object cannot hold this order: JavaScript puts integer keys first. */
export const sortedEntriesOf = <T>(value: Record<string, T>): [string, T][] =>
  Object.entries(value).toSorted(([a], [b]) => Buffer.compare(Buffer.from(a), Buffer.from(b)))

export function printJson(value: unknown): string {
  if (value instanceof JsonNumber) return value.text
  if (Array.isArray(value)) return `[${value.map(printJson).join()}]`
  if (!isObject(value)) return JSON.stringify(value)
  return `{${sortedEntriesOf(value)
    .map(([key, item]) => `${JSON.stringify(key)}:${printJson(item)}`)
    .join()}}`
}
