/**
 * Offers mesh's job count to make, and tells the user if several goals keep it from using that. Pure.
 *
 * The count is not in MAKEFLAGS, under which `clean all` would race. The launcher of make puts it there, for each make
 * whose goals allow that: see cli/warm/client/make-jobs.c.
 */
import { Redactor } from '../../base/credentials.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import type { Context } from '../../client/invocation/context.ts'
import { parseMakeArguments, type MakeCommand } from './make-command.ts'

type Env = Context['env']
type Goal = MakeCommand['goals'][number]

/** The options for MAKEFLAGS, of which the first is `-jN`. Below a make with another count, the variable is not set. */
export const MAKE_OFFER_ENV = 'MESH_MAKE_JOBS'
/** The goals of the nearest make that keeps them in order. The user has been told about that make. */
const ORDERED_ENV = 'MESH_ORDERED_GOALS'
/** Keeps that variable far below the 128 KiB with which no program would start. */
const ORDERED_GOALS_MAX = 100
/** The value of MAKELEVEL in a make that no other make of this build has started. Below a make, a `+` follows it. */
const LEVEL_ENV = 'MESH_MAKE_LEVEL'
/** A goal with one of these in its name probably deletes files. make-jobs.c has the same list. */
const CLEAN_WORDS = ['clean', 'Clean', 'CLEAN', 'clear', 'clobber', 'mrproper', 'purge', 'spotless']
const SERIAL = 'runs one job at a time to keep its goals in order'
/** A longer command is not repeated in the advice. */
const ADVICE_WORDS_MAX = 10

export const makeOfferOf = (options: string, { MAKELEVEL = '0' }: Env): Env => ({
  [MAKE_OFFER_ENV]: options,
  [LEVEL_ENV]: MAKELEVEL,
})

export const hasSeveralGoals = (words: readonly string[]): boolean =>
  new Set(parseMakeArguments(words).goals.map(({ word }) => word)).size > 1

interface NoticeOptions {
  /** `mesh` with the options that the user has given it. */
  readonly mesh: string
  readonly jobs: number
  readonly env: Env
}

/** Returns the line for a user who has given make several goals, and the variable that keeps the launcher from repeating it. */
export function findOrderNotice(
  command: readonly string[],
  options: NoticeOptions,
): { readonly line: string; readonly env: Env } | undefined {
  if (!hasSeveralGoals(command.slice(1))) return undefined
  const { goals } = parseMakeArguments(command.slice(1))
  const names = goals.map(({ word }) => word)
  return {
    line: `make ${SERIAL}; ${adviceOf(command, goals, options)}`,
    env: { [ORDERED_ENV]: names.slice(0, ORDERED_GOALS_MAX).join(' ') },
  }
}

function adviceOf(
  [program = '', ...words]: readonly string[],
  goals: readonly Goal[],
  { mesh, jobs, env }: NoticeOptions,
): string {
  // The line may end up in a public log.
  const canRepeat =
    words.length <= ADVICE_WORDS_MAX &&
    Redactor.ofVariables(env).words(words).join() === words.join()
  const lineOf = (some: readonly string[]): string =>
    [
      mesh,
      ...(program === 'make' ? [] : ['with --']),
      ...[program, ...some].map(quoteIfNeeded),
    ].join(' ')
  const hasClean = goals.some(isClean)
  if (!canRepeat)
    return `if any order works, ${hasClean ? 'clean by a command of its own, and ' : ''}add -j${jobs} for a parallel build`
  // Only a clean goal gets its own make, since others may choose a variant for the next one.
  const groups: Goal[][] = []
  for (const goal of goals) {
    const last = groups.at(-1)
    if (last === undefined || [...last, goal].some(isClean)) groups.push([goal])
    else last.push(goal)
  }
  const lines = groups.map((group) => {
    const others = goals.filter((goal) => !group.includes(goal))
    const own = words.filter((_, at) => others.every((other) => other.at !== at))
    return lineOf(group.length > 1 ? [`-j${jobs}`, ...own] : own)
  })
  const condition =
    groups.length === goals.length
      ? 'each works alone'
      : hasClean
        ? 'cleaning works alone and the rest in any order'
        : 'any order works'
  return `if ${condition}, a parallel build is: ${lines.join(' && ')}`
}

const isClean = ({ word }: Goal): boolean => CLEAN_WORDS.some((clean) => word.includes(clean))
