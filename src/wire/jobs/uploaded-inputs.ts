/** A client's notice that its node has a part of the inputs of a request, which it will submit next. */
import * as z from 'zod'
import { BlobRefJson } from '../core/digest.ts'
import { RequestId } from '../core/names.ts'
import { GraphJson } from './derivation.ts'

export const UploadedInputs = z.object({
  request: RequestId,
  /** A directory of the uploaded blobs. Its names mean nothing. */
  tree: BlobRefJson,
  /** Sent with the first part: the number of jobs that can start at once, and a graph that begins with one of them. */
  jobs: z.object({ count: z.int().min(1), sample: GraphJson }).optional(),
})
export type UploadedInputs = z.infer<typeof UploadedInputs>
