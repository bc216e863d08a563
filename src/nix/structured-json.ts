/** JSON as Nix writes it, which an output may hold: keys in the order of their bytes, and numbers as they were written. */

/** A number by its text: Nix has integers of 64 bits. */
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

/** An object of JavaScript has keys such as `9` and `10` first, whatever their order was. */
export const entriesOf = (value: Record<string, unknown>): [string, unknown][] =>
  Object.entries(value).toSorted(([a], [b]) => Buffer.compare(Buffer.from(a), Buffer.from(b)))

export function printJson(value: unknown): string {
  if (value instanceof JsonNumber) return value.text
  if (Array.isArray(value)) return `[${value.map(printJson).join()}]`
  if (!isObject(value)) return JSON.stringify(value)
  return `{${entriesOf(value)
    .map(([key, item]) => `${JSON.stringify(key)}:${printJson(item)}`)
    .join()}}`
}
