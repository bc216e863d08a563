/** Reads how the build directory of a command calls its compilers. */
import { readFileSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'

export const CMAKE = /^(?:c?cmake3?|cmake-gui)$/
export const MAKE_OR_NINJA = /^(?:g?make|ninja(?:-build)?|samu)$/
const RECORDED_LAUNCHER = /^set\(CMAKE_\w+_COMPILER "([^"]*\/launchers)\/path-/m

export interface BuildDirectory {
  /** Whether cmake runs, or may be started to regenerate the build files. */
  readonly usesCmake: boolean
  /** The launchers that cmake has recorded as compilers, as it did under version 0.2. */
  readonly launchers?: string | undefined
  /** The directory, if the command builds there and no compile can reach mesh. */
  readonly bypassed?: string | undefined
}

const read = (...parts: string[]): string =>
  ifAccessible(() => readFileSync(join(...parts), 'utf8'), 'ENAMETOOLONG') ?? ''

export function inspectBuildDirectory(
  [program = '', ...words]: readonly string[],
  cwd: string,
): BuildDirectory {
  const isCmake = CMAKE.test(basename(program))
  if (!isCmake && !MAKE_OR_NINJA.test(basename(program))) return { usesCmake: false }
  for (const name of isCmake ? directoriesOfCmake(words, cwd) : [valueOf(words, '-C') ?? '.']) {
    const directory = resolve(cwd, name)
    const cache = read(directory, 'CMakeCache.txt')
    if (cache === '') continue
    const files = join(directory, 'CMakeFiles')
    const compilers = readdirOrEmptySync(files)
      .filter((one) => /^\d+\.\d/.test(one))
      .flatMap((version) =>
        ['C', 'CXX'].map((one) => read(files, version, `CMake${one}Compiler.cmake`)),
      )
    const [, launchers] = RECORDED_LAUNCHER.exec(compilers.join('\n')) ?? []
    const reachesMesh =
      launchers !== undefined || /_COMPILER_LAUNCHER:\w+=.|\/(?:ccache|mesh)$/m.test(cache)
    const builds = !isCmake || words.includes('--build')
    return { usesCmake: true, launchers, bypassed: builds && !reachesMesh ? directory : undefined }
  }
  return { usesCmake: isCmake }
}

function directoriesOfCmake(words: readonly string[], cwd: string): string[] {
  const named = valueOf(words, '-B') ?? valueOf(words, '--build')
  if (named !== undefined) return [named]
  const preset = valueOf(words, '--preset')
  if (preset === undefined) return [words.at(-1) ?? '.', '.']
  const source = resolve(cwd, valueOf(words, '-S') ?? '.')
  const text = read(source, 'CMakeUserPresets.json') + read(source, 'CMakePresets.json')
  const all = Array.from(text.matchAll(/"binaryDir"\s*:\s*"([^"]*)"/g), ([, path = '']) =>
    path.replaceAll('${sourceDir}', '.').replaceAll('${presetName}', preset),
  )
  // Inheritance is not resolved: of several directories, the preset's is taken to have its name.
  return all
    .filter((path) => all.length === 1 || path.includes(preset))
    .map((path) => resolve(source, path))
}

function valueOf(words: readonly string[], option: string): string | undefined {
  const at = words.findLastIndex((word) => word.startsWith(option))
  const value =
    words[at] === option ? words[at + 1] : words[at]?.slice(option.length).replace(/^=/, '')
  return value?.startsWith('-') === true ? undefined : value
}
