/** Recognizes credentials in variables and command lines, by their names and by the form of URLs. */

const REDACTED = '<redacted>'
const SECRET_NAME =
  /token|secret|passw|credential|cookie|(?:^|[_-])(?:pass|pat|headers?)$|key$|auth(?!ors?(?:[_-]|$))/i
const URL_LOGIN = /(?<=:\/\/)(?!git@)[^/\s]+(?=@)/g
const SETTING = /(?<![\w.-])([\w.-]+)(?:=|: )/g
const OPTION_WITH_VALUE = /(?<![\w-])-[\w-]+=\S+/g
/** An option whose value is the next word. Both may be wrapped, as in `--test_arg=--password --test_arg=…`. */
const BARE_OPTION = /^(--[\w-]+=)?(-[\w-]+)$/
const LEARNED_VALUES_MAX = 1_024
/** Shorter values, such as `true`, would match ordinary text. They are removed only where they follow their name. */
const LEARNED_CHARS = { min: 8, max: 16 * 1024 }

/** Returns the offset from which the rest of a word is a secret, as in `--define=TOKEN=…` or after `--token`. */
function secretOffsetIn(word: string, previous = ''): number | undefined {
  const [, wrapper = '', option = ''] = BARE_OPTION.exec(previous) ?? []
  const isValue = word.startsWith(wrapper) && !/^(?:-|\/\/)/.test(word.slice(wrapper.length))
  if (isValue && SECRET_NAME.test(option)) return wrapper.length
  const isLogin = (isValue && /^(?:-u|--user)$/.test(option)) || /(?:^|=)--user=/.test(word)
  if (isLogin && word.includes(':')) return word.indexOf(':') + 1
  const found = word.matchAll(SETTING).find(([, name = '']) => SECRET_NAME.test(name))
  return found && found.index + found[0].length
}

function withoutSecret(word: string, previous?: string): string {
  const offset = secretOffsetIn(word, previous)
  return offset === undefined ? word : word.slice(0, offset) + REDACTED
}

/** Removes credentials where they follow their names, and the values that it has learned wherever they occur. */
export class Redactor {
  /** Longest first, because one secret may contain another. */
  #secrets: readonly string[] = []

  static ofVariables(env: Readonly<Record<string, string | undefined>>): Redactor {
    return new Redactor().learn(Object.entries(env).map((pair) => pair.join('=')))
  }

  /** Takes a command line, or variables as `NAME=value`. */
  learn(words: readonly string[]): this {
    const values = words.flatMap((word, at) => {
      const value = word.slice(secretOffsetIn(word, words[at - 1]) ?? word.length)
      // A tool may print a header without its name and scheme, or one line of a key.
      const bare = value.replace(/^(?:[\w-]+=)?(?:Bearer |Basic )?/i, '')
      const passwords =
        word.match(URL_LOGIN)?.map((login) => login.slice(login.indexOf(':') + 1)) ?? []
      const plain = [...value.split(/\r?\n/), bare, ...passwords]
      // Messages quote commands for a shell or as JSON.
      return plain.flatMap((one) => [
        one,
        one.replaceAll("'", "'\\''"),
        JSON.stringify(one).slice(1, -1),
      ])
    })
    const secrets = values
      .filter(({ length }) => length >= LEARNED_CHARS.min)
      .map((value) => value.slice(0, LEARNED_CHARS.max))
    this.#secrets = [...new Set([...this.#secrets, ...secrets])]
      .slice(0, LEARNED_VALUES_MAX)
      .toSorted((a, b) => b.length - a.length)
    return this
  }

  word(word: string, previous?: string): string {
    return this.#withoutValues(withoutSecret(word, previous))
  }

  words(words: readonly string[]): string[] {
    return words.map((word, at) => this.word(word, words[at - 1]))
  }

  text(text: string): string {
    return this.#withoutValues(text).replaceAll(OPTION_WITH_VALUE, (word) => withoutSecret(word))
  }

  #withoutValues(text: string): string {
    return this.#secrets
      .reduce((rest, secret) => rest.replaceAll(secret, REDACTED), text)
      .replaceAll(URL_LOGIN, REDACTED)
  }
}
