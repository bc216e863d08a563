/** The error by which any step of a compile says that only the compiler of this machine can do it, uncached. */
export class LocalOnly extends Error {}
