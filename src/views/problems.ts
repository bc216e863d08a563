/** Suffixes that identify the `mesh status` problems for which the dashboard lists individual jobs or nodes. */
export const WAITING_JOBS_HINT = 'mesh jobs --state waiting'
export const LOST_NODES_HINT = 'lost: mesh nodes'
export const DISK_SPACE_HINT = 'mesh du'
export const FULL_NODES_HINT = 'full: mesh nodes'
