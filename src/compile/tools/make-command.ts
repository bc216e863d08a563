/** Reads the arguments of GNU make, and the variables that hold further ones. Pure. */
import type { Context } from '../../client/invocation/context.ts'
import {
  ANY_WORD,
  getopt,
  NO_WORD,
  optionValuesOf,
  type ParsedWords,
  type ValueOption,
} from './getopt.ts'

/** cli/warm/client/make-jobs.c has the same options. */
const WITH_VALUE: readonly ValueOption[] = [
  { names: ['C', 'directory'], takesNext: ANY_WORD },
  { names: ['E', 'eval'], takesNext: ANY_WORD },
  { names: ['f', 'file', 'makefile'], takesNext: ANY_WORD },
  { names: ['I', 'include-dir'], takesNext: ANY_WORD },
  { names: ['o', 'old-file', 'assume-old'], takesNext: ANY_WORD },
  { names: ['W', 'what-if', 'new-file', 'assume-new'], takesNext: ANY_WORD },
  { names: ['j', 'jobs'], takesNext: /^\d+$/ },
  { names: ['l', 'load-average', 'max-load'], takesNext: /^[\d.]/ },
  { names: ['O', 'output-sync'], takesNext: NO_WORD },
  { names: ['jobserver-auth', 'jobserver-fds'], takesNext: ANY_WORD },
  { names: ['jobserver-style'], takesNext: ANY_WORD },
]
/** In MAKEFLAGS, a backslash protects a blank. */
const FLAG_WORD = /(?:\\.|[^ \t])+/gs

export interface MakeCommand {
  /** make enters each of these in turn. */
  readonly directories: readonly string[]
  /** The last `-j`, which is Infinity if it has no number. */
  readonly jobs: number | undefined
  readonly jobOptions: ParsedWords['options']
  readonly hasJobserver: boolean
}

/** `words` excludes the program. */
export function parseMakeArguments(words: readonly string[]): MakeCommand {
  const parsed = getopt(words, WITH_VALUE)
  const jobs = optionValuesOf(parsed, 'j').at(-1)
  return {
    directories: optionValuesOf(parsed, 'C'),
    jobs: jobs === undefined ? undefined : Number(jobs) || Infinity,
    jobOptions: parsed.options.filter(({ name }) => name === 'j'),
    hasJobserver: optionValuesOf(parsed, 'jobserver-auth').length > 0,
  }
}

/** Returns what a make reads, in the order in which its options win. */
const allOf = (
  words: readonly string[],
  { MAKEFLAGS = '', GNUMAKEFLAGS = '' }: Context['env'],
): MakeCommand[] =>
  [words, flagWordsOf(MAKEFLAGS), flagWordsOf(GNUMAKEFLAGS)].map(parseMakeArguments)

/** Returns the job count of a make with these arguments and variables, if it has one. A bare jobserver gives Infinity. */
export function makeJobsOf(words: readonly string[], env: Context['env']): number | undefined {
  const all = allOf(words, env)
  const given = all.find(({ jobs }) => jobs !== undefined)?.jobs
  return given ?? (all.some(({ hasJobserver }) => hasJobserver) ? Infinity : undefined)
}

/** Whether a make has only a bare `-j`, which a jobserver can replace. */
export const canTakeJobserver = (words: readonly string[], env: Context['env']): boolean =>
  makeJobsOf(words, env) === Infinity &&
  allOf(words, env).every(({ hasJobserver }) => !hasJobserver) &&
  parseMakeArguments(words).jobOptions.every(({ value }) => value === undefined)

/** Takes the arguments of such a make. It would leave a jobserver for a `-j` among them. */
export function withoutJobOptions(words: readonly string[]): string[] {
  const { jobOptions } = parseMakeArguments(words)
  return words.flatMap((word, at) => {
    if (jobOptions.every((option) => option.at !== at)) return word
    return /^-[j-]/.test(word) ? [] : word.slice(0, -1)
  })
}

/** Adds options to a value of MAKEFLAGS, in which only variables may follow `--`. */
export function withMakeFlags(flags: string, options: string): string {
  const words: readonly string[] = flags.match(FLAG_WORD) ?? []
  return words
    .toSpliced(words.includes('--') ? words.indexOf('--') : Infinity, 0, options)
    .join(' ')
}

/** The first word may be a group of letters without its dash. */
export const flagWordsOf = (flags: string): string[] =>
  (flags.match(FLAG_WORD) ?? []).map((word, at) =>
    at > 0 || /^-|=/.test(word) ? word : `-${word}`,
  )
