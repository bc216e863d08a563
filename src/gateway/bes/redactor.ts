/** Learns the credentials in Bazel's command line and environment, and removes them from any text of that build. */
import { isSecretName, REDACTED } from '../../base/credentials.ts'

const LEARNED_VALUES_MAX = 1_024
/** Shorter values, such as `true`, would match ordinary text. They are removed only where they follow their name. */
const SECRET_CHARS = { min: 8, max: 16 * 1024 }
const SETTING = /(?<![\w.-])([\w.-]+)(?:=|: )/g
const OPTION = /(?<![\w-])--[\w-]+=\S+/g
const URL_LOGIN = /(?<=:\/\/)(?!git@)[^/\s]+(?=@)/g
/** The client passes each word of a bazelrc file to its server in this option. */
const RC_PREFIX = /^--default_override=\d+:[^=]*=/

/** Returns the offset of the value that follows a secret's name, as in `--test_env=TOKEN=value`. */
function secretOffsetIn(word: string): number | undefined {
  const found = word.matchAll(SETTING).find(([, name = '']) => isSecretName(name))
  return found && found.index + found[0].length
}

export class EventRedactor {
  /** Longest first, because one secret may contain another. */
  #secrets: readonly string[] = []

  learn(args: readonly string[]): void {
    const words = args.map((word) => word.replace(RC_PREFIX, ''))
    const values = words.flatMap((word, at) => {
      const option = words[at - 1] ?? ''
      const isValue = /^-[\w-]+$/.test(option) && isSecretName(option) && !/^(?:-|\/\/)/.test(word)
      const value = isValue ? word : word.slice(secretOffsetIn(word) ?? word.length)
      // A tool may print a header without its name and scheme, or one line of a key.
      const bare = value.replace(/^(?:[\w-]+=)?(?:Bearer |Basic )?/i, '')
      const passwords =
        word.match(URL_LOGIN)?.map((login) => login.slice(login.indexOf(':') + 1)) ?? []
      return [...value.split(/\r?\n/), bare, ...passwords]
    })
    const secrets = values
      .filter(({ length }) => length >= SECRET_CHARS.min)
      .map((value) => value.slice(0, SECRET_CHARS.max))
    this.#secrets = [...new Set([...this.#secrets, ...secrets])]
      .slice(0, LEARNED_VALUES_MAX)
      .toSorted((a, b) => b.length - a.length)
  }

  text(text: string): string {
    return this.#secrets
      .reduce((rest, secret) => rest.replaceAll(secret, REDACTED), text)
      .replaceAll(URL_LOGIN, REDACTED)
      .replaceAll(OPTION, (word) => {
        const offset = secretOffsetIn(word)
        return offset === undefined ? word : word.slice(0, offset) + REDACTED
      })
  }
}
