/**
 * Removes credentials from variables, command lines and messages. No list of secret names is complete, so the value of a
 * variable on a command line is hidden unless its name is known to be harmless, or the user has allowed it.
 */
import { matchesGlob } from './glob.ts'

const REDACTED = '<redacted>'
const SECRET_NAME =
  /token|secret|passw|passphrase|passcode|credential|cookie|webhook|(?:^|[_-])(?:pass|pat|pw|pin|jwt|dsn)$|[_-]pwd$|key$|auth(?!ors?(?:[_-]|$))/i
/** `NAME=value` as make and env take it, or in an option such as Bazel's `--repo_env` and `--define`. */
const VARIABLE =
  /^(?:--(?:(?!client_)\w+_env|env|define)=)?([A-Za-z_][\w.-]*)[:+?]?=(?!(?:\d|true|false|on|off|yes|no|y|n|)$)/i
const SETTING_OPTION = /^(?:-[CLlZ]|--(?:cfg|extern|param|emit))$/
const PUBLIC_NAME =
  /^(?:(?:HOST)?(?:CC|CXX|CPP|AR|AS|LD)|\w*FLAGS|\w*LIBS|\w*PATH|\w*DIR|\w*HOME|PWD|PREFIX|O|ARCH|CROSS_COMPILE|LANG|LC_\w+|TZ|TERM|USER|AUTHOR|SOURCE_DATE_EPOCH)$/
const ALLOWED_NAMES = /^(?:--build_metadata=|(?:--client_env=)?MESH_)ALLOW_ENV=(.*)/
const ALLOWED_NAMES_MAX = 256
/** An option that passes a variable on, with a value of its own or with that of the client. */
const ENV_OPTION = /^--(?!client_)\w+_env=([^=]+)/
const URL_LOGIN = /(?<=:\/\/)(?!git@)[^/\s]+(?=@)/g
const SETTING = /(?<![\w.-])([\w.-]+)(?:=|: )/g
const OPTION_WITH_VALUE = /(?<![\w-])-[\w-]+=\S+/g
/** An option whose value is the next word. Both may be wrapped, as in `--test_arg=--password --test_arg=…`. */
const BARE_OPTION = /^(--[\w-]+=)?(-[\w-]+)$/
const LEARNED_VALUES_MAX = 1_024
/** Shorter values, such as `true`, would match ordinary text. They are removed only where they follow their name. */
const LEARNED_CHARS = { min: 8, max: 16 * 1024 }

const isSecretSetting = (name: string): boolean =>
  isSecretName(name) || /(?:^|[_-])headers?$/i.test(name)

/** Returns the offset from which the rest of a word is a secret, as in `--define=TOKEN=…` or after `--token`. */
function secretOffsetIn(word: string, previous = ''): number | undefined {
  const [, wrapper = '', option = ''] = BARE_OPTION.exec(previous) ?? []
  const isValue = word.startsWith(wrapper) && !/^(?:-|\/\/)/.test(word.slice(wrapper.length))
  if (isValue && isSecretSetting(option)) return wrapper.length
  const isLogin = (isValue && /^(?:-u|--user)$/.test(option)) || /(?:^|=)--user=/.test(word)
  if (isLogin && word.includes(':')) return word.indexOf(':') + 1
  const found = word.matchAll(SETTING).find(([, name = '']) => isSecretSetting(name))
  return found && found.index + found[0].length
}

export const isSecretName = (name: string): boolean => SECRET_NAME.test(name)

export const withoutUrlLogins = (text: string): string => text.replaceAll(URL_LOGIN, REDACTED)

/** Removes credentials where they follow their names, and the values that it has learned wherever they occur. */
export class Redactor {
  /** Longest first, because one secret may contain another. */
  #secrets: readonly string[] = []
  #allowed: readonly string[] = []

  static ofVariables(env: Readonly<Record<string, string | undefined>>): Redactor {
    return new Redactor().learn(Object.entries(env).map((pair) => pair.join('=')))
  }

  /** Takes a command line, or variables as `NAME=value`. */
  learn(words: readonly string[]): this {
    const allowed = words.flatMap((word) => ALLOWED_NAMES.exec(word)?.[1]?.split(',') ?? [])
    this.#allowed = [...this.#allowed, ...allowed].slice(0, ALLOWED_NAMES_MAX)
    const passed = new Set(words.flatMap((word) => ENV_OPTION.exec(word)?.[1] ?? []))
    const values = words.flatMap((word, at) => {
      const [prefix, name = ''] = /^--\w+_env=([^=]+)=/.exec(word) ?? []
      const ofVariable = passed.has(name) && !this.#isPublic(name) ? prefix?.length : undefined
      const value = word.slice(secretOffsetIn(word, words[at - 1]) ?? ofVariable ?? word.length)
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
    return this.#withoutValues(this.#withoutSecret(word, previous))
  }

  words(words: readonly string[]): string[] {
    return words.map((word, at) => this.word(word, words[at - 1]))
  }

  text(text: string): string {
    return this.#withoutValues(text).replaceAll(OPTION_WITH_VALUE, (word) =>
      this.#withoutSecret(word),
    )
  }

  #isPublic(name: string): boolean {
    return PUBLIC_NAME.test(name) || this.#allowed.some((pattern) => matchesGlob(pattern, name))
  }

  #withoutSecret(word: string, previous?: string): string {
    // Options of a compiler, such as `-C opt-level=s` and `--cfg feature="std"`, only look like variables.
    const [prefix, name] = (!SETTING_OPTION.test(previous ?? '') && VARIABLE.exec(word)) || []
    const offset =
      name === undefined || this.#isPublic(name) ? secretOffsetIn(word, previous) : prefix?.length
    return offset === undefined ? word : word.slice(0, offset) + REDACTED
  }

  #withoutValues(text: string): string {
    return withoutUrlLogins(
      this.#secrets.reduce((rest, secret) => rest.replaceAll(secret, REDACTED), text),
    )
  }
}
