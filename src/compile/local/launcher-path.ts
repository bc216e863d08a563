/** Tells the directories that `mesh with` has added to PATH from the others. cli/warm/client/launcher.c has the same marker. */

export const LAUNCHERS = 'launchers'
export const LAUNCHER_MARKER = `/${LAUNCHERS}/path-`
/** Marks the directory with the launchers of build tools. */
export const TOOLS_MARKER = `${LAUNCHER_MARKER}tools-`

export const withoutLaunchers = (path: string): string =>
  path
    .split(':')
    .filter((one) => !one.includes(LAUNCHER_MARKER))
    .join(':')
