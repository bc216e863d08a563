/**
 * Selects the tests of a run. The core is what `npm test` runs: the unit tests and those of `main-jobs.ts`. The extended
 * tier has all others, and repeats in full the files of which the core runs a sample.
 */
import { hasSystemTag, isSampled, kindOf, SYSTEM_TAG, type Kind } from './kinds.ts'
import { MAIN_JOBS } from './main-jobs.ts'

export const TIERS = ['core', 'extended'] as const
export type Tier = (typeof TIERS)[number]

export type Scope = Tier | Kind | 'all'

/** The tests of a file that are run. One pattern of titles applies to a whole process. */
export interface Selection {
  readonly only?: RegExp
  readonly except?: RegExp
}

const ALL: Selection = {}

/** Returns a pattern for this very text. */
export const literally = (text: string): string => text.replaceAll(/[$()*+.?[\\\]^{|}]/g, '\\$&')

const MAIN_JOB = new RegExp(`^(?:${Object.values(MAIN_JOBS).flat().map(literally).join('|')})`)

function selectionOfKind(file: string, kind: Kind): Selection | undefined {
  if (kind === kindOf(file)) return kind === 'system' ? ALL : { except: SYSTEM_TAG }
  return kind === 'system' && hasSystemTag(file) ? { only: SYSTEM_TAG } : undefined
}

/** Returns undefined if the scope has no test of the file. */
export function selectionOf(file: string, scope: Scope): Selection | undefined {
  switch (scope) {
    case 'all':
      return ALL
    case 'core':
      return file in MAIN_JOBS ? { only: MAIN_JOB } : selectionOfKind(file, 'unit')
    case 'extended':
      if (file in MAIN_JOBS) return { except: MAIN_JOB }
      return kindOf(file) === 'unit' && !isSampled(file) ? selectionOfKind(file, 'system') : ALL
    case 'unit':
    case 'mesh':
    case 'system':
      return selectionOfKind(file, scope)
  }
}

/** Returns the tier in which a top-level test runs in full. */
export function tierOf(file: string, title: string): Tier {
  const selection = selectionOf(file, 'extended')
  if (selection === undefined || selection.except?.test(title) === true) return 'core'
  return selection.only?.test(title) === false ? 'core' : 'extended'
}

/** Returns the closing lines of a run of the core. */
export const LEFT_OUT = `These were the unit tests, and one test of each main job. To run others:
  all the rest:       npm run test:extended
  one kind:           npm test -- --kind mesh
  one folder or file: npm test -- test/store
  one test:           npm test -- test/store --title 'a part of its title'`
