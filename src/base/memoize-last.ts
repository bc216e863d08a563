/** Memoizes the latest call of `make`. Arguments are compared by identity. */
export function memoizeLast<Args extends readonly unknown[], Result>(
  make: (...args: Args) => Result,
): (...args: Args) => Result {
  let last: { readonly args: Args; readonly result: Result } | undefined
  return (...args) => {
    if (last === undefined || last.args.some((arg, at) => arg !== args[at]))
      last = { args, result: make(...args) }
    return last.result
  }
}
