/** The last release: what tests of compatibility compare this version with. */
export const RELEASED_COMMIT = 'bb48960ea304690d66b5ae3fa24227e93b0fb58f'
