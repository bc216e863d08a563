/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = 'e4b166b4b1e91a2045c228707d880d79fa8c0910'
