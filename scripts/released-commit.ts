/** The last release: what benches and tests of compatibility compare this version with. */
export const RELEASED_COMMIT = '48a8baf5fc881e41478f0d575035486a9ccfdd10'
