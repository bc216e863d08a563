/** Recognizes credentials in variables and command lines, by their names and by the form of URLs. */

export const REDACTED = '<redacted>'
const SECRET_NAME =
  /token|secret|passw|credential|cookie|(?:^|[_-])(?:pass|pat|headers?)$|key$|auth(?!ors?(?:[_-]|$))/i
const URL_LOGIN = /(?<=:\/\/)[^/\s]+(?=@)/g
const SETTING = /(?<![\w.-])([\w.-]+)(?:=|: )/g

export const isSecretName = (name: string): boolean => SECRET_NAME.test(name)

/** Replaces logins in URLs, and the rest of a word after a secret's name, as in `--define=TOKEN=…` or `--token …`. */
export function withoutCredentials(words: readonly string[]): string[] {
  return words.map((word, at) => {
    const option = words[at - 1] ?? ''
    if (/^-[\w-]+$/.test(option) && isSecretName(option) && !word.startsWith('-')) return REDACTED
    const secret = word.matchAll(SETTING).find(([, name = '']) => isSecretName(name))
    const kept = secret ? word.slice(0, secret.index + secret[0].length) + REDACTED : word
    return kept.replaceAll(URL_LOGIN, (login) => (login === 'git' ? login : REDACTED))
  })
}
