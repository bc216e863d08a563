/** The commit of the last release, against which compatibility is tested. */
export const RELEASED_COMMIT = 'bb48960ea304690d66b5ae3fa24227e93b0fb58f'
