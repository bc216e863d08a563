/**
 * Keeps the goals of make in order under a job count that the user has not asked for: `clean all` would race. Pure.
 *
 * Each make decides for itself, because a recipe may start one by any path. make expands MAKEFILES before it reads a
 * makefile, and passes the variable on unexpanded. The expression in it names no file, so a makefile sees nothing of it.
 */
import { Redactor } from '../../base/credentials.ts'
import { quoteIfNeeded } from '../../base/quote.ts'
import type { Context } from '../../client/invocation/context.ts'
import { parseMakeArguments, type MakeCommand } from './make-command.ts'

type Env = Context['env']
type Goal = MakeCommand['goals'][number]

/** Holds the expression. The launcher of make restores the reference to it if a build replaces MAKEFILES. */
const EXPRESSION_ENV = 'MESH_GOAL_ORDER'
const REFERENCE = `$(${EXPRESSION_ENV})`
/** The goals of the nearest make that keeps them in order. The user has been told about that make. */
const ORDERED_ENV = 'MESH_ORDERED_GOALS'
/** Keeps that variable far below the 128 KiB with which no program would start. */
const ORDERED_GOALS_MAX = 100
/** The value of MAKELEVEL in a make that no other make of this build has started. */
const LEVEL_ENV = 'MESH_MAKE_LEVEL'
/** A goal with one of these in its name probably deletes files. */
const CLEAN_WORDS = ['clean', 'Clean', 'CLEAN', 'clear', 'clobber', 'mrproper', 'purge', 'spotless']
const SERIAL = 'runs one job at a time to keep its goals in order'
/** A longer command is not repeated in the advice. */
const ADVICE_WORDS_MAX = 10

// `value` gives no warning for an undefined variable.
const GOALS = '$(value MAKECMDGOALS)'
const ORDERED = `$(value ${ORDERED_ENV})`
const hasSeveral = (goals: string): string => `$(word 2,$(sort ${goals}))`
const not = (condition: string): string => `$(if ${condition},,1)`

const IS_STARTING = not('$(MAKEFILE_LIST)')
const IS_OUTERMOST = `$(filter $(${LEVEL_ENV}),$(MAKELEVEL))`
const HAS_FORWARDED_GOALS = hasSeveral(`$(filter ${ORDERED},${GOALS})`)
const HAS_CLEAN_GOAL = `$(strip $(foreach w,${CLEAN_WORDS.join(' ')},$(findstring $w,${GOALS})))`
/** No variable tells a `-j` on the command line from an inherited one. */
const HAS_OWN_JOBS =
  '$(shell grep -osz -e ^-[BLRSbdeikmnpqrstw]*j -e ^--jobs= -e ^--jobs$$ /proc/$$PPID/cmdline)'
const NEEDS_ORDER = [
  IS_STARTING,
  hasSeveral(GOALS),
  `$(or ${IS_OUTERMOST},${HAS_FORWARDED_GOALS},${HAS_CLEAN_GOAL})`,
  // After `--`, a goal may look like `-j`.
  `$(or $(filter -%,${GOALS}),${not(HAS_OWN_JOBS)})`,
]
const KEEP_ORDER = [
  `$(if ${ORDERED}$(value MAKE_RESTARTS),,$(warning mesh: make ${GOALS} ${SERIAL}; one make for each goal would be parallel))`,
  `$(eval export ${ORDERED_ENV} := $$(wordlist 1,${ORDERED_GOALS_MAX},$${GOALS}))`,
  // Unlike `-j1`, this leaves the sub-makes parallel.
  '$(eval .NOTPARALLEL:)',
]
const EXPRESSION = `$(if $(and ${NEEDS_ORDER.join()}),${KEEP_ORDER.join('')})`

/** Returns the variables with which each make below a command keeps its goals in order where that may matter. */
export const goalOrderEnvOf = ({ MAKEFILES = '', MAKELEVEL = '0' }: Env): Env => ({
  MAKEFILES: MAKEFILES.includes(REFERENCE) ? MAKEFILES : MAKEFILES + REFERENCE,
  [EXPRESSION_ENV]: EXPRESSION,
  [LEVEL_ENV]: MAKELEVEL,
})

export const NO_GOAL_ORDER: Env = { [EXPRESSION_ENV]: '' }

interface NoticeOptions {
  /** `mesh` with the options that the user has given it. */
  readonly mesh: string
  readonly jobs: number
  readonly env: Env
}

/** Returns the line for a user who has given make several goals, and the variable that keeps make from repeating it. */
export function findOrderNotice(
  command: readonly string[],
  options: NoticeOptions,
): { readonly line: string; readonly env: Env } | undefined {
  const { goals } = parseMakeArguments(command.slice(1))
  const names = goals.map(({ word }) => word)
  if (new Set(names).size < 2) return undefined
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

const isClean = ({ word }: Goal): boolean => CLEAN_WORDS.some((part) => word.includes(part))
