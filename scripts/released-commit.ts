/** The last release: what tests of compatibility compare this version with. */
export const RELEASED_COMMIT = '2ed2e75dac207febc745be163e006d563d277c02'
