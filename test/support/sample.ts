/** Lets `npm test` run a sample of a test's generated cases. Every other run has all of them. */

/** The runner sets this variable for the core. */
export const SAMPLE_ENV = 'MESH_TEST_SAMPLE'
/** A sample is too small for a check that rare events have occurred. */
export const IS_SAMPLE: boolean = process.env[SAMPLE_ENV] === '1'
const ONE_IN = 10

/** Returns how many of `count` seeds or rounds to run. */
export const sampleOf = (count: number): number => (IS_SAMPLE ? Math.ceil(count / ONE_IN) : count)
