/** Expands a leading `~` to `home`, for paths that no shell has expanded, such as `--data=~/mesh`. */
export const expandHome = (text: string, home: string): string =>
  text === '~' || text.startsWith('~/') ? home + text.slice(1) : text
