/** Replaces a directory in a dependency file, and breaks its lines where the compiler would have broken them. Pure. */

type Wrap = (targets: readonly string[], files: readonly string[]) => string

/** gcc starts a new line before a name that would pass this column. */
const GCC_COLUMNS = 72
const CLANG_COLUMNS = 75

const likeGcc: Wrap = (targets, files) => {
  let text = ''
  let column = 0
  const add = (name: string): void => {
    if (column > 0 && column + name.length > GCC_COLUMNS) {
      text += ' \\\n'
      column = 0
    }
    const word = text === '' ? name : ` ${name}`
    text += word
    column += word.length
  }
  for (const name of targets) add(name)
  text += ':'
  column += 1
  for (const name of files) add(name)
  return text
}

const likeClang: Wrap = (targets, files) => {
  let text = ''
  let column = 0
  for (const name of targets) {
    const breaks = column > 0 && column + name.length + 2 > CLANG_COLUMNS
    text += (breaks ? ' \\\n  ' : column > 0 ? ' ' : '') + name
    column = breaks ? name.length + 2 : column + name.length + (column > 0 ? 1 : 0)
  }
  text += ':'
  column += 1
  for (const name of files) {
    // clang counts a file's name before it escapes it.
    const { length } = name.replaceAll('\\ ', ' ')
    if (column + length + 3 > CLANG_COLUMNS) {
      text += ' \\\n '
      column = 2
    }
    text += ` ${name}`
    column += length + 1
  }
  return text
}

/** Replaces `from` with `to` in Latin-1 `text`. Returns undefined if the line wrapping is not the compiler's usual one. */
export function rewriteDepfilePaths(
  text: string,
  { from, to, isClang }: { readonly from: string; readonly to: string; readonly isClang: boolean },
): string | undefined {
  const wrap = isClang ? likeClang : likeGcc
  const [rule = ''] = /^(?:\\\n|[^\n])*/.exec(text) ?? []
  const [targets = [], files = []] = rule
    .replaceAll('\\\n', ' ')
    .split(': ')
    .map((side) => side.trim().split(/(?<!\\) +/))
  if (/\\[^\n ]/.test(rule) || wrap(targets, files) !== rule) return undefined
  const escaped = (path: string): string => path.replaceAll(' ', '\\ ')
  const move = (name: string): string => name.replaceAll(escaped(from), escaped(to))
  return wrap(targets.map(move), files.map(move)) + move(text.slice(rule.length))
}
