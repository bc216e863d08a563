/** Finds `/build` paths in a build's arguments and variables, so that it can be rerun in another directory. */

/** Where one begins: at the start, or in a list, in a script, or behind an option such as `-I`. */
const BUILD_ROOT =
  /^\/build(?=\/|$)|(?<=(?:^|[\s=:,;(<>|&])(?:-[A-Z])?["']?)\/build(?=\/(?:in|out|work|home|tmp)\b)/

/** The pieces of the word before, between and after its mentions of `/build`. */
export const aroundBuildRoot = (word: string): string[] => word.split(BUILD_ROOT)
