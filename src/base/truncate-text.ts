/** Default length limit for untrusted text in messages and logs. */
const CHARS_MAX = 1_000

/** Truncates text to `charsMax` with an ellipsis, leaving no broken surrogate pair. */
export const truncateText = (text: string, charsMax = CHARS_MAX): string =>
  text.length > charsMax ? `${text.slice(0, charsMax).toWellFormed()}…` : text
