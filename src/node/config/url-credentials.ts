/** Detects credentials embedded in the URL of a mirror, upstream cache or trace collector. */

/** Also matches a user name without a password, since some servers take a token as the user name. */
const URL_WITH_LOGIN = /\bhttps?:\/\/(?:[^/?#"\n\\]|\\")+@/i

/** Whether a setting's value, a flag or a whole configuration has a URL such as `https://user:password@mirror.lan/`. */
export const hasUrlCredentials = (text: string): boolean => URL_WITH_LOGIN.test(text)
