/** The error that makes a compile fall back to the local compiler, without caching. */
export class LocalOnly extends Error {}

export const NAMES_STREAM = 'it names a stream or a descriptor of its caller'
