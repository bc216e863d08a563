/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = '8b9dd3330c7b90c63d85e999de4b0f3ce1dad053'
