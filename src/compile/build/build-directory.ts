/** Reads how the build directory of a command calls its compilers. */
import { readSync } from 'node:fs'
import { basename, join, resolve } from 'node:path'
import { quoteIfNeeded } from '../../base/quote.ts'
import type { Context } from '../../client/invocation/context.ts'
import { openFile, PIECE_BYTES } from '../../io/fs/file-io.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../io/fs/read-or-empty.ts'
import { readdirOrEmptySync } from '../../io/fs/readdir-or-empty.ts'
import { MAKE } from '../tools/bare-jobs.ts'
import { CMAKE_HOOK_VERSION, LAUNCHER_ENTRY, USED_LAUNCHERS_ENTRY } from '../tools/cmake-hook.ts'
import { ANY_WORD, getopt, optionValuesOf, type ValueOption } from '../tools/getopt.ts'
import { parseMakeArguments } from '../tools/make-command.ts'
import { findPreset } from '../tools/presets.ts'

export const CMAKE = /^(?:c?cmake3?|cmake-gui)$/
export const NINJA = /^(?:ninja(?:-build)?|samu)$/
const NINJA_OPTIONS = Array.from('Cdfjkltw', (letter): ValueOption => ({
  names: [letter],
  takesNext: ANY_WORD,
}))
/** Matches a launcher list that has mesh, or ccache, which calls mesh. */
const REACHES_MESH = /(?:^|[;/ ])(?:ccache|mesh|mesh-cc)(?:[; ]|$)/
/** The options with which cmake does something else than to configure. */
const OTHER_MODE =
  /^(?:-[EPN]$|-h$|--(?:build|install|open|workflow|find-package|version|help.*|list-presets.*|system-information)$)/
/** Matches a command or variable that begins with a compiler, and captures the compiler's directory. */
const COMPILER_CALL =
  /^[ \t]*\w+ ?= ?(?:\[')?(\S*\/)?(?:[\w.-]+-)?(?:g?cc|[cg]\+\+|clang(?:\+\+)?)(?:-[\d.]+)?(?![^\s'])/gm

export interface BuildDirectory {
  /** Whether cmake runs, or may be started to regenerate the build files. */
  readonly usesCmake: boolean
  /** The build directory, if cmake has configured it. */
  readonly cmakeDirectory?: string | undefined
  /** The make or ninja that `cmake --build` starts. */
  readonly makeProgram?: string | undefined
  /** Why no compile of the command can reach mesh, and what to do about it. */
  readonly obstacle?: string | undefined
  /** Advice for the user, if only some compiles reach mesh. */
  readonly advice?: string | undefined
}

/** A file of ninja may have hundreds of megabytes, and begins with its rules. */
const readStart = (...segments: string[]): string =>
  ifAccessible(() => {
    using file = openFile(join(...segments), 'r')
    const piece = Buffer.allocUnsafe(PIECE_BYTES)
    return piece.toString('latin1', 0, readSync(file.fd, piece))
  }, 'ENAMETOOLONG') ?? ''

/** waf is a script in the project, which users also start through python. */
export const isWaf = (words: readonly string[]): boolean =>
  words.slice(0, 2).some((word) => basename(word) === 'waf')

export const configuresWithCmake = ([program = '', ...words]: readonly string[]): boolean =>
  CMAKE.test(basename(program)) && !words.some((word) => OTHER_MODE.test(word))

export function inspectBuildDirectory(
  command: readonly string[],
  cwd: string,
  env: Context['env'] = {},
): BuildDirectory {
  const [program = '', ...words] = command
  const tool = basename(program)
  if (isWaf(command)) return { usesCmake: false, obstacle: obstacleOfWaf(words, cwd) }
  const isCmake = CMAKE.test(tool)
  if (!isCmake && !MAKE.test(tool) && !NINJA.test(tool)) return { usesCmake: false }
  const named = resolve(cwd, ...directoriesToEnter(tool, words))
  for (const name of isCmake ? directoriesOfCmake(words, cwd, env) : [named]) {
    const found = inspectCmakeDirectory(command, resolve(cwd, name))
    if (found !== undefined) return found
  }
  if (isCmake) return { usesCmake: true }
  const calls = NINJA.test(tool)
    ? ['build.ninja', 'toolchain.ninja'].map((name) => readStart(named, name)).join('\n')
    : ''
  const obstacle =
    namesCompilersByPath(calls) &&
    `${named} names its compiler by a path; configure it with CC="mesh cc PATH"`
  return { usesCmake: false, obstacle: obstacle || undefined }
}

function inspectCmakeDirectory(
  command: readonly string[],
  directory: string,
): BuildDirectory | undefined {
  const cache = readOrEmptySync(directory, 'CMakeCache.txt')
  if (cache === '') return undefined
  const valueIn = (name: string): string | undefined =>
    new RegExp(`^${name}:\\w+=(.+)$`, 'm').exec(cache)?.[1]
  const found = { usesCmake: true, cmakeDirectory: directory }
  if (CMAKE.test(basename(command[0] ?? '')) && !command.includes('--build')) return found

  const hasHook = [LAUNCHER_ENTRY, USED_LAUNCHERS_ENTRY].every((name) =>
    cache.includes(`\n${name}:`),
  )
  const used = hasHook ? valueIn(USED_LAUNCHERS_ENTRY) : undefined
  const given = ['C', 'CXX'].flatMap((one) => {
    const variable = `CMAKE_${one}_COMPILER_LAUNCHER`
    const launcher = valueIn(variable)
    return launcher === undefined ? [] : [{ variable, launcher }]
  })
  const reachesMesh =
    given.some(({ launcher }) => REACHES_MESH.test(launcher)) ||
    // Without the hook's list: a project may have found ccache, and may set it as its launcher without the cache.
    (used === undefined
      ? given.length === 0 && /\/(?:ccache|mesh|mesh-cc)$/m.test(cache)
      : REACHES_MESH.test(used))
  const options = given.map(({ variable, launcher }) => `-D${variable}=${launcher};mesh;cc`)
  const setUp = `run once: mesh with -- cmake ${quoteIfNeeded(directory)}`
  const ofCache =
    given[0] &&
    `has the launcher ${given[0].launcher}; add mesh to it: ${['cmake', ...options, directory].map(quoteIfNeeded).join(' ')}`
  const ofProject = used && `has its project's launcher ${used}; add mesh cc after it`
  const obstacle = `${directory} ${ofCache ?? ofProject ?? `was configured without mesh; ${setUp}`}`
  const [major = 0, minor = 0] = ['MAJOR', 'MINOR'].map((level) =>
    Number(valueIn(`CMAKE_CACHE_${level}_VERSION`)),
  )
  const canTakeHook =
    (major - CMAKE_HOOK_VERSION[0] || minor - CMAKE_HOOK_VERSION[1]) >= 0 && !hasHook
  return {
    ...found,
    makeProgram: valueIn('CMAKE_MAKE_PROGRAM'),
    obstacle: reachesMesh ? undefined : obstacle,
    advice:
      reachesMesh && canTakeHook && hasAssembler(directory)
        ? `assembly is compiled on this machine; ${setUp}`
        : undefined,
  }
}

function hasAssembler(directory: string): boolean {
  const files = join(directory, 'CMakeFiles')
  return readdirOrEmptySync(files).some(
    (version) =>
      /^\d+\.\d/.test(version) && readOrEmptySync(files, version, 'CMakeASMCompiler.cmake') !== '',
  )
}

function obstacleOfWaf(words: readonly string[], cwd: string): string | undefined {
  if (words.includes('configure')) return undefined
  const [, out] = /^out_dir = '(.+)'$/m.exec(readOrEmptySync(cwd, '.lock-waf_linux_build')) ?? []
  const compilers = out && readOrEmptySync(out, 'c4che/_cache.py').match(/^(?:CC|CXX) = .*/gm)
  return compilers && namesCompilersByPath(compilers.join('\n'))
    ? `${out} was configured without mesh; run waf configure under mesh with once`
    : undefined
}

function namesCompilersByPath(text: string): boolean {
  const directories = Array.from(text.matchAll(COMPILER_CALL), ([, directory]) => directory)
  return (
    directories.length > 0 &&
    directories.every((one) => one !== undefined) &&
    !/\/launchers\/|\bmesh cc |\bccache /.test(text)
  )
}

/** make enters each directory in turn, and ninja only the last. */
const directoriesToEnter = (tool: string, words: readonly string[]): readonly string[] =>
  MAKE.test(tool)
    ? parseMakeArguments(words).directories
    : optionValuesOf(getopt(words, NINJA_OPTIONS), 'C').slice(-1)

function directoriesOfCmake(words: readonly string[], cwd: string, env: Context['env']): string[] {
  const named = valueOf(words, '-B') ?? valueOf(words, '--build')
  if (named !== undefined) return [named]
  if (valueOf(words, '--preset') === undefined) return [words.at(-1) ?? '.', '.']
  const source = { cwd: resolve(cwd, valueOf(words, '-S') ?? '.'), env }
  const preset = findPreset(source, words.includes('--build') ? 'build' : 'configure', words)
  return preset?.buildDirectory === undefined ? [] : [preset.buildDirectory]
}

function valueOf(words: readonly string[], option: string): string | undefined {
  const at = words.findLastIndex((word) => word.startsWith(option))
  const value =
    words[at] === option ? words[at + 1] : words[at]?.slice(option.length).replace(/^=/, '')
  return value?.startsWith('-') === true ? undefined : value
}
