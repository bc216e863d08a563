/**
 * `make`, which runs again only when an argument is not the same object or value as at the last call. It is for what each
 * message needs and seldom changes.
 */
export function withLastResult<Args extends readonly unknown[], Result>(
  make: (...args: Args) => Result,
): (...args: Args) => Result {
  let last: { readonly args: Args; readonly result: Result } | undefined
  return (...args) => {
    if (last === undefined || last.args.some((arg, at) => arg !== args[at]))
      last = { args, result: make(...args) }
    return last.result
  }
}
