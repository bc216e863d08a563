/** The details of a build, with the names of their filters in queries and on the command line. */
export const BUILD_FIELDS = [
  { field: 'command', filter: 'command', title: 'Command', text: 'whose command contains this' },
  {
    field: 'repository',
    filter: 'repository',
    title: 'Repository',
    text: 'whose repository contains this',
  },
  { field: 'branch', filter: 'branch', title: 'Branch', text: 'of this branch' },
  { field: 'commit', filter: 'commit', title: 'Commit', text: 'whose commit contains this' },
  { field: 'user', filter: 'for', title: 'For', text: 'that ran for this person' },
  { field: 'ciRun', filter: 'ci-run', title: 'CI run', text: 'whose CI run contains this' },
] as const
