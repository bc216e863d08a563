/**
 * Selects the tests of a run. The core is what `npm test` runs: the unit tests and those of `main-jobs.ts`. The tier
 * `ci` has what `.ci/run` adds to it (`ci-tests.ts`). Both run a sample of the seeds. `.ci/release` runs all.
 */
import { CI_FILES, CI_TITLES, LEFT_TO_RELEASE, TITLES_LEFT_TO_RELEASE } from './ci-tests.ts'
import { hasSystemTag, kindOf, SYSTEM_TAG } from './kinds.ts'
import { MAIN_JOBS } from './main-jobs.ts'

export const TIERS = ['core', 'ci', 'all'] as const
export type Tier = (typeof TIERS)[number]

/** For each file, how the titles of some of its top-level tests begin. */
export type Titles = Readonly<Record<string, readonly string[]>>

/** The tests of a file that are run. One pattern of titles applies to a whole process. */
export interface Selection {
  readonly only?: RegExp
  readonly except?: RegExp
}

const ALL: Selection = {}

export const LISTED: Readonly<Record<Tier, Titles>> = { core: MAIN_JOBS, ci: CI_TITLES, all: {} }

const patternOf = (starts: readonly string[]): RegExp =>
  new RegExp(`^(?:${starts.map((start) => RegExp.escape(start)).join('|')})`)

const MAIN_TITLES = Object.values(MAIN_JOBS).flat()
const MAIN_JOB = patternOf(MAIN_TITLES)
const CI_TITLE = patternOf(Object.values(CI_TITLES).flat())
const NOT_IN_CI = patternOf([...MAIN_TITLES, ...TITLES_LEFT_TO_RELEASE])

function selectionOfCi(file: string): Selection | undefined {
  if (file in CI_TITLES) return { only: CI_TITLE, except: NOT_IN_CI }
  if (!CI_FILES.includes(file) && LEFT_TO_RELEASE.some((start) => file.startsWith(start)))
    return undefined
  if (kindOf(file) !== 'unit') return { except: NOT_IN_CI }
  return hasSystemTag(file) ? { only: SYSTEM_TAG } : undefined
}

/** Returns undefined if the tier has no test of the file. */
export function selectionOf(file: string, tier: Tier): Selection | undefined {
  switch (tier) {
    case 'all':
      return ALL
    case 'ci':
      return selectionOfCi(file)
    case 'core':
      if (file in MAIN_JOBS) return { only: MAIN_JOB }
      return kindOf(file) === 'unit' ? { except: SYSTEM_TAG } : undefined
  }
}

/** The closing lines of a run of the core. */
export const LEFT_OUT = `These were the unit tests, and one test of each main job. To run others:
  one folder or file: npm test -- test/store
  one test:           npm test -- test/store --title 'a part of its title'
  what CI runs:       .ci/run`
