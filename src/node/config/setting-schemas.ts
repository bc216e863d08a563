/** Schemas of the values that settings of several sections take. */
import { isAbsolute } from 'node:path'
import * as z from 'zod'
import { expandBarePort, isHttpUrl, isPath, PATH_FORMAT_HINT } from './config-values.ts'

const LENGTH_MAX = 4096
export const ADDRESSES_MAX = 16

/** Schema for a string that `isRight` accepts. `form` completes the message "expected …". */
export const written = (
  isRight: (text: string) => boolean,
  form: string,
  lengthMax = LENGTH_MAX,
): z.ZodString => z.string(`expected ${form}`).max(lengthMax).refine(isRight, `expected ${form}`)

/** Schema for an address. A bare port is expanded to loopback here, so that it is also displayed that way. */
export const address = (isRight: (text: string) => boolean, form: string): z.ZodString =>
  z
    .string(`expected ${form}`)
    .max(LENGTH_MAX)
    .overwrite(expandBarePort)
    .refine(isRight, `expected ${form}`)

export const Path = written(isPath, PATH_FORMAT_HINT)
export const AbsolutePath = written(
  (path) => isAbsolute(path) && !path.includes('\0'),
  'an absolute path',
)
export const HttpUrl = written(isHttpUrl, 'an http or https URL')
export const Switch = z.boolean('expected true or false')

/** Unwraps a value that the schema has already validated. */
export function checked<T>(value: T | undefined): T {
  if (value === undefined) throw new Error('the schema let a wrong value pass')
  return value
}
