/** Reads an optional text file of another tool. */
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { ifAccessible } from './if-accessible.ts'

/** Returns the empty string if the file at the joined path is missing or inaccessible. */
export const readOrEmptySync = (...segments: readonly string[]): string =>
  ifAccessible(() => readFileSync(join(...segments), 'utf8'), 'ENAMETOOLONG') ?? ''
