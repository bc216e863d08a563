/** The error that makes a compile fall back to the local compiler, without caching. */
export class LocalOnly extends Error {}
