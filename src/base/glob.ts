/** Glob matching for names, with `*` (any text) and `?` (one character). */

/** Whether `pattern` matches all of `text`. O(pattern × text) in the worst case. */
export function matchesGlob(pattern: string, text: string): boolean {
  let at = 0
  let from = 0
  // Backtracking state: the position of the last `*`, and where its match in the text ends.
  let star = -1
  let taken = 0
  while (at < text.length) {
    const wanted = pattern[from]
    if (wanted === '*') {
      star = from
      taken = at
      from += 1
    } else if (wanted === '?' || (wanted !== undefined && wanted === text[at])) {
      from += 1
      at += 1
    } else if (star === -1) return false
    else {
      taken += 1
      at = taken
      from = star + 1
    }
  }
  while (pattern[from] === '*') from += 1
  return from === pattern.length
}
