/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = 'a0dba95b156a0d6308b9ddd68e5063c6b06c4963'
/** The newest protocol of that release. */
export const RELEASED_PROTOCOL = 2
