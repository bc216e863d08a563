/** Whether two lists have equal elements in the same order. No element is undefined. */
export function sameLists<T>(
  a: readonly T[],
  b: readonly T[],
  isSame: (a: T, b: T) => boolean = Object.is,
): boolean {
  if (a.length !== b.length) return false
  return a.every((one, at) => {
    const other = b[at]
    return other !== undefined && isSame(one, other)
  })
}
