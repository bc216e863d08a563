/** Keeps the goals of a make in order. Under a job count that the user has not asked for, `clean all` would race. Pure. */

const TAKES_VALUE =
  /^(?:-[a-zA-Z]*[CfIoWE]|--(?:directory|file|makefile|include-dir|old-file|assume-old|what-if|new-file|assume-new|eval))$/
/** By convention, these goals also work in a make of their own. */
const STANDS_ALONE =
  /^(?:\w*clean|clobber|mrproper|\w*config|dep(?:end)?|(?:un)?install|check|tests?)$/
/** Matches an argument that names a makefile which can be read only once. */
const STREAM = /^(?:-f|--(?:make)?file=)?(?:-$|\/(?:dev|proc)\/)/

/**
 * Returns commands that make the goals one after the other, each in parallel. Files such as `a.o b.o` stay together.
 * Returns undefined if only one make at a job count of one keeps the meaning: other goals may share a phony prerequisite,
 * which would then run twice, or one may set variables for the next.
 */
export function commandsForGoals(words: readonly string[]): (readonly string[])[] | undefined {
  const goals = [...words.keys()].filter((at) => isGoal(words, at))
  const namesOf = (some: readonly number[]): string[] => some.map((at) => words[at] ?? '')
  const groups: number[][] = []
  for (const at of goals) {
    const last = groups.at(-1)
    if (last === undefined || namesOf([...last, at]).some((goal) => STANDS_ALONE.test(goal)))
      groups.push([at])
    else last.push(at)
  }
  const isUnordered = (group: readonly number[]): boolean =>
    group.length === 1 || namesOf(group).every((goal) => /[./]/.test(goal))
  if (!groups.every(isUnordered)) return undefined
  if (groups.length < 2) return [words]
  if (new Set(namesOf(goals)).size < goals.length || words.some((word) => STREAM.test(word)))
    return undefined
  return groups.map((group) => words.filter((_, at) => group.includes(at) || !goals.includes(at)))
}

export const keepsGoing = (words: readonly string[]): boolean =>
  words.some((word) => /^(?:-[bBdeinpqrRstw]*k|--keep-going)/.test(word))

function isGoal(words: readonly string[], at: number): boolean {
  const [before = '', word = ''] = [words[at - 1], words[at]]
  if (at === 0 || /^-|=/.test(word) || TAKES_VALUE.test(before)) return false
  return !(/^[\d.]+$/.test(word) && /^(?:-[a-zA-Z]*l|--load-average|--max-load)$/.test(before))
}
