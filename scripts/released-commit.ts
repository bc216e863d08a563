/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = '6e52ce087c1cc9d3c6f35597126aed0ecfcd601b'
