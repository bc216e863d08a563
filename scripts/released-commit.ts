/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = 'f966cd375647b511efbc02df9ae773bdedeede30'
