/** Secrets among settings: the URL of a mirror, an upstream or a collector may hold what logs in there. */

/** A user name counts without a password too: some servers take a token in its place. */
const URL_WITH_LOGIN = /\bhttps?:\/\/(?:[^/?#"\n\\]|\\")+@/i

/** Whether a setting's value, a flag or a whole configuration has a URL such as `https://user:password@mirror.lan/`. */
export const holdsLogin = (text: string): boolean => URL_WITH_LOGIN.test(text)
