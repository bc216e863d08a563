/** Chooses the generated cases of a run: CI has a fixed tenth of them, and the release run has all, with new seeds. */

/** The runner sets this variable for the core and for CI. */
export const SAMPLE_ENV = 'MESH_TEST_SAMPLE'
/** A sample is too small for a check that rare events have occurred. */
export const IS_SAMPLE: boolean = process.env[SAMPLE_ENV] === '1'
const ONE_IN = 10

/** Returns how many of `count` seeds or rounds to run. */
export const sampleOf = (count: number): number => (IS_SAMPLE ? Math.ceil(count / ONE_IN) : count)

/** `.ci/release` sets this variable to a new number below 2 ** 30. */
export const SEED_ENV = 'MESH_TEST_SEED'
/** A test adds this to each of its seeds. The runner gives it to fast-check. */
export const FIRST_SEED: number = Number(process.env[SEED_ENV] ?? 0)
if (!Number.isInteger(FIRST_SEED) || FIRST_SEED < 0 || FIRST_SEED >= 2 ** 30) {
  console.error(
    `${SEED_ENV} must be an integer from 0 to ${2 ** 30 - 1}; it is ${process.env[SEED_ENV]}`,
  )
  process.exit(2)
}

/** Returns `count` consecutive seeds of this run. */
export const seedsOf = (count: number): number[] =>
  Array.from({ length: count }, (_, at) => FIRST_SEED + 1 + at)
