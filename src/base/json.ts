/** Parses JSON that may be invalid, for a schema to check. */

/** Returns undefined if the text is not JSON. */
export function tryParseJson(text: string | Buffer): unknown {
  try {
    return JSON.parse(text.toString())
  } catch {
    return undefined
  }
}
