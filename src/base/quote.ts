/** Quotes any string as a single POSIX shell word. */
export const shellQuote = (word: string): string => `'${word.replaceAll("'", String.raw`'\''`)}'`

/** Quotes a POSIX shell word only if necessary. */
export const quoteIfNeeded = (word: string): string =>
  /^[A-Za-z0-9_./:,=@%+-]+$/.test(word) ? word : shellQuote(word)
