/** Lists the files of an installed distribution package. */
import { MeshError } from '../../../base/errors.ts'
import type { Clock } from '../../../base/clock.ts'
import { queryTool } from './query-tool.ts'

/** Commands that print a package's files, one per line. */
const LISTERS = [
  ['dpkg', '-L'],
  ['rpm', '-ql'],
  ['pacman', '-Qlq'],
] as const
/** Matches documentation and translations, which builds do not need. */
const DOCUMENTS = /^\/usr\/share\/(?:doc|info|lintian|locale|man)\//

/** Returns the absolute paths of a package's files and directories. Throws MESH0205 if it is not installed. */
export async function packageFiles(clock: Clock, name: string): Promise<string[]> {
  // A name with a leading dash would be parsed as an option.
  for (const lister of name.startsWith('-') ? [] : LISTERS) {
    const answer = await queryTool(clock, [...lister, name])
    const paths = (answer ?? '').split('\n').filter((line) => line.startsWith('/'))
    if (paths.length > 0) return paths.filter((path) => !DOCUMENTS.test(path))
  }
  throw new MeshError('MESH0205', `no package ${JSON.stringify(name)} is installed here`, {
    hints: [
      `asked ${LISTERS.map(([program]) => program).join(', ')}; a file or directory is captured by its path`,
    ],
  })
}
