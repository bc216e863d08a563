/** Suffixes that identify the `mesh status` problems for which the dashboard lists individual jobs or nodes. */
export const SEE_WAITING = 'mesh jobs --state waiting'
export const SEE_LOST = 'lost: mesh nodes'
export const SEE_SPACE = 'mesh du'
