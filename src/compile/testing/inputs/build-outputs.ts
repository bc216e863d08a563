/** Finds the files that a build has made, in the records of its tool. A user may keep other files beside them. */
import { resolve } from 'node:path'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'

/** Returns absolute paths. */
export const buildOutputsIn = (directory: string): Set<string> =>
  new Set([...outputsOfNinja(directory), ...outputsOfMakefiles(directory)])

const outputsOfNinja = (directory: string): string[] =>
  Array.from(
    readOrEmptySync(directory, '.ninja_log').matchAll(/^(?:\d+\t){3}([^\t]+)\t/gm),
    ([, path = '']) => resolve(directory, path),
  )

/** cmake lists what it has configured, and for each target what `make clean` removes. */
function outputsOfMakefiles(directory: string): string[] {
  const pathsIn = (base: string, code: string): string[] =>
    Array.from(code.matchAll(/^ {2}"(.+)"$/gm), ([, path = '']) => resolve(base, path))
  const [configured = ''] =
    /^set\(CMAKE_MAKEFILE_PRODUCTS$[^]*?^ *\)$/m.exec(
      readOrEmptySync(directory, 'CMakeFiles/Makefile.cmake'),
    ) ?? []
  const targets = readOrEmptySync(directory, 'CMakeFiles/TargetDirectories.txt').match(/.+/g) ?? []
  return [
    ...pathsIn(directory, configured),
    ...targets.flatMap((target) =>
      pathsIn(resolve(target, '../..'), readOrEmptySync(target, 'cmake_clean.cmake')),
    ),
  ]
}
