/** The words of a command as env(1) needs them behind its variables: it takes a program with = in its name for one more. */
export const envCommand = (words: readonly string[]): readonly string[] =>
  words[0]?.includes('=') === true ? ['/bin/sh', '-c', 'exec "$0" "$@"', ...words] : words
