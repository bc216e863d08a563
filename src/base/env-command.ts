/** Makes a command safe to pass to env(1), which would mistake a program name containing `=` for a variable. */
export const escapeForEnvCommand = (words: readonly string[]): readonly string[] =>
  words[0]?.includes('=') === true ? ['/bin/sh', '-c', 'exec "$0" "$@"', ...words] : words
