/** Builds objects whose keys are data. */

/**
 * Like `Object.fromEntries`, which gives V8 a hidden class for each new key. For many objects with different keys, such
 * as the inputs of derivations, assignment takes a fraction of the time and memory.
 */
export function recordOf<T>(entries: Iterable<readonly [string, T]>): Record<string, T> {
  const record: Record<string, T> = {}
  for (const [key, value] of entries)
    if (key === '__proto__') Object.defineProperty(record, key, { value, enumerable: true })
    else record[key] = value
  return record
}
