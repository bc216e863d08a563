/** Builds a part of a project in parallel with mesh's own job count, under which several goals would run in order. */
import { join } from 'node:path'
import { shellQuote } from '../../src/base/quote.ts'

/** Returns the arguments of make, for a shell. */
export const asOneGoal = (goals: string): string =>
  `-f ${shellQuote(join(import.meta.dirname, 'one-goal.mk'))} BENCH_GOALS="${goals}"`
