/** The target of a pin or retainer: a file, or a directory with all its contents. */
import * as z from 'zod'
import { DigestHex, Size } from '../../wire/core/digest.ts'

export const RetainedEntry = z.object({
  digest: DigestHex,
  size: Size,
  kind: z.enum(['file', 'dir']),
})
export type RetainedEntry = z.infer<typeof RetainedEntry>
export type RetainedRef = Pick<RetainedEntry, 'digest' | 'kind'>
