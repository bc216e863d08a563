/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = '66434d9d6679ffd9557690a88b5147dadd6b2fac'
