/** Reads the passwords of a `.netrc` file, in the syntax of curl. */

const TOKEN = /#.*|"((?:[^"\\]|\\.)*)"|\S+/g
/** A macro runs to the next empty line. */
const MACRO = /^[ \t]*macdef\s.*(?:\n[ \t]*\S.*)*/gm
const ESCAPES: Readonly<Record<string, string>> = { n: '\n', r: '\r', t: '\t' }

export interface Login {
  readonly user: string
  readonly password: string
}

/** Returns the first login of each host, by its name in lower case. `default` is left out, since it names no host. */
export function parseNetrc(text: string): ReadonlyMap<string, Login> {
  const logins = new Map<string, Login>()
  const source = text.replaceAll('\r\n', '\n').replaceAll(MACRO, '')
  const tokens = new RegExp(TOKEN)
  const value = (): string => {
    const [word = '', quoted] = tokens.exec(source) ?? []
    if (word === '') tokens.lastIndex = source.length
    if (quoted !== undefined)
      return quoted.replaceAll(/\\(.)/g, (_, letter: string) => ESCAPES[letter] ?? letter)
    // Only in place of a keyword does `#` begin a comment.
    const [first = ''] = word.split(/\s/)
    tokens.lastIndex -= word.length - first.length
    return first
  }
  let login = { user: '', password: '' }
  for (let token = tokens.exec(source); token !== null; token = tokens.exec(source)) {
    const keyword = token[0].toLowerCase()
    if (keyword === 'machine' || keyword === 'default') login = { user: '', password: '' }
    if (keyword === 'login') login.user = value()
    if (keyword === 'password') login.password = value()
    if (keyword === 'account') value()
    if (keyword !== 'machine') continue
    const host = value().toLowerCase()
    if (!logins.has(host)) logins.set(host, login)
  }
  return logins
}
