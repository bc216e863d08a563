/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = '65c75e855b7d76ca0c050e1d092185ee61273b10'
/** The newest protocol of that release. */
export const RELEASED_PROTOCOL = 1
