/** Finds `/build` paths in a build's arguments and variables, so that it can be rerun in another directory. */

/** Matches `/build` at the start of a word, in a list or script, or after an option such as `-I`. */
const BUILD_ROOT =
  /^\/build(?=\/|$)|(?<=(?:^|[\s=:,;(<>|&])(?:-[A-Z])?["']?)\/build(?=\/(?:in|out|work|home|tmp)\b)/

export const splitAtBuildRoot = (word: string): string[] => word.split(BUILD_ROOT)
