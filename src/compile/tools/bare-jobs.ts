/**
 * Gives a number to a `-j` that has none, with which a user asks for mesh's job count. The tools themselves would take
 * it for no limit, refuse it, or swallow the next word. Pure.
 */
import { basename } from 'node:path'
import type { Context } from '../../client/invocation/context.ts'
import { ANY_WORD, getopt, type ParsedWords, type ValueOption } from './getopt.ts'
import { flagWordsOf, parseMakeArguments } from './make-command.ts'

type Env = Context['env']
type Words = readonly string[]
type JobOptions = ParsedWords['options']

export const MAKE = /^g?make$/
export const SCONS = /^scons(?:\.py|-\d+)?$/
export const CTEST = /^ctest3?$/

const SCONS_OPTIONS: readonly ValueOption[] = [
  { names: ['j', 'jobs'], takesNext: /^\d+$/ },
  ...Array.from('CfIoWY', (letter): ValueOption => ({ names: [letter], takesNext: ANY_WORD })),
]

export const buildsWithCmake = ([program = '', mode]: Words): boolean =>
  /^cmake3?$/.test(basename(program)) && mode === '--build'

/** The program may follow a wrapper, such as fakeroot. */
export const isPackageBuild = (words: Words): boolean =>
  words.slice(0, 2).some((word) => basename(word) === 'dpkg-buildpackage')

/** Splits a command before its `--`, after which no word is an option. */
export function splitAtDashes(command: Words): [options: string[], rest: string[]] {
  const end = command.includes('--') ? command.indexOf('--') : command.length
  return [command.slice(0, end), command.slice(end)]
}

export const sconsJobOptionsOf = (words: Words): JobOptions =>
  getopt(words, SCONS_OPTIONS).options.filter(({ name }) => name === 'j')

/** cmake and ctest take no groups of letters, and no abbreviations. */
export const cmakeJobOptionsOf = (words: Words): JobOptions =>
  splitAtDashes(words)[0].flatMap((word, at) => {
    const [isOption, attached] = /^(?:-j|--parallel)=?(.*)/s.exec(word) ?? []
    const next = /^\d*$/.test(words[at + 1] ?? '-') ? words[at + 1] : undefined
    return isOption === undefined ? [] : { at, name: 'j', value: attached || next }
  })

const fill = (words: Words, options: JobOptions, spell: (word: string) => string): string[] =>
  words.map((word, at) =>
    options.some((one) => one.at === at && one.value === undefined) ? spell(word) : word,
  )

const numbered = (word: string, jobs: number): string =>
  word.startsWith('--') ? `${word}=${jobs}` : `${word}${jobs}`

/** Beside a jobserver, `-j` has no number and still has a limit. cli/warm/client/make-jobs.c has the same rule. */
function fillForMake(words: Words, jobs: number): Words {
  const { jobOptions, hasJobserver } = parseMakeArguments(words)
  return hasJobserver ? words : fill(words, jobOptions, (word) => numbered(word, jobs))
}

const fillForScons = (words: Words, jobs: number): Words =>
  fill(words, sconsJobOptionsOf(words), (word) => numbered(word, jobs))

/** `makeProgram` is the program that `cmake --build` starts. */
export function withFilledOptions(command: Words, jobs: number, makeProgram = ''): Words {
  const [program = '', ...words] = command
  const name = basename(program)
  if (MAKE.test(name)) return [program, ...fillForMake(words, jobs)]
  if (SCONS.test(name)) return [program, ...fillForScons(words, jobs)]
  if (isPackageBuild(command))
    return command.map((word) =>
      /^(?:-[jJ]|--jobs(?:-try|-force)?)$/.test(word) ? numbered(word, jobs) : word,
    )
  if (!CTEST.test(name) && !buildsWithCmake(command)) return command
  const [own, rest] = splitAtDashes(fill(command, cmakeJobOptionsOf(command), () => `-j${jobs}`))
  return rest.length > 0 && MAKE.test(basename(makeProgram))
    ? [...own, '--', ...fillForMake(rest.slice(1), jobs)]
    : [...own, ...rest]
}

/** Returns the changes to the variables of make, scons, `cmake --build` and Debian's rules. */
export function filledVariablesOf(env: Env, jobs: number): Env {
  const inWords = (
    name: string,
    split: (text: string) => Words,
    fillAll: typeof fillForMake,
  ): Env => {
    const words = split(env[name] ?? '')
    const filled = fillAll(words, jobs).join(' ')
    return filled === words.join(' ') ? {} : { [name]: filled }
  }
  const { CMAKE_BUILD_PARALLEL_LEVEL, DEB_BUILD_OPTIONS = '' } = env
  const forDebian = DEB_BUILD_OPTIONS.replace(/(?<!\S)parallel=?(?!\S)/, `parallel=${jobs}`)
  return {
    ...inWords('MAKEFLAGS', flagWordsOf, fillForMake),
    ...inWords('GNUMAKEFLAGS', flagWordsOf, fillForMake),
    ...inWords('SCONSFLAGS', (text) => text.split(/\s+/), fillForScons),
    ...(CMAKE_BUILD_PARALLEL_LEVEL === '' && { CMAKE_BUILD_PARALLEL_LEVEL: String(jobs) }),
    ...(forDebian !== DEB_BUILD_OPTIONS && { DEB_BUILD_OPTIONS: forDebian }),
  }
}
