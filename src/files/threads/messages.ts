/** Messages between the main thread and a file thread. Both run the same code, so they are not validated. */
import { isErrorCode, MeshError } from '../../base/errors.ts'
import type { FileJobInput, JobName, FileJobYield, FileJobResult, JobResumeValue } from './jobs.ts'

/** Command that starts a file job and runs it until it first yields a value. */
export interface BeginJobCommand<N extends JobName = JobName> {
  readonly kind: 'begin'
  readonly id: number
  readonly name: N
  readonly input: FileJobInput<N>
}
export type FileThreadCommand =
  | BeginJobCommand
  | { readonly kind: 'next'; readonly id: number; readonly sent: JobResumeValue<JobName> }
  | { readonly kind: 'stop'; readonly id: number }

export type FileJobStep<N extends JobName> =
  | { readonly kind: 'yield'; readonly yielded: FileJobYield<N> }
  | { readonly kind: 'result'; readonly result: FileJobResult<N> }
export type FileJobResponse<N extends JobName> =
  | FileJobStep<N>
  | { readonly kind: 'failed'; readonly failure: SerializedError }
  | { readonly kind: 'stopped' }

/** A thread's response. Responses for one job arrive in command order. */
export interface FileThreadReply<N extends JobName = JobName> {
  readonly id: number
  readonly answer: FileJobResponse<N>
}

/** A serialized error. Structured cloning would lose the error's `code` and class. */
export interface SerializedError {
  readonly message: string
  readonly code?: string
  readonly where?: string
  readonly hints?: readonly string[]
}

export function serializeError(error: unknown): SerializedError {
  if (!(error instanceof Error)) return { message: String(error) }
  const { message } = error
  if (error instanceof MeshError) {
    const { code, where, hints } = error
    return { message, code, hints, ...(where === undefined ? {} : { where }) }
  }
  return 'code' in error
    ? { message, code: String(error.code) }
    : { message: error.stack ?? message }
}

export function deserializeError({ message, code, where, hints = [] }: SerializedError): Error {
  if (code === undefined) return new Error(message)
  if (isErrorCode(code))
    return new MeshError(code, message, { hints, ...(where === undefined ? {} : { where }) })
  return Object.assign(new Error(message), { code })
}

export function transferListOf(value: unknown): ArrayBuffer[] {
  return typeof value === 'object' &&
    value !== null &&
    'buffer' in value &&
    value.buffer instanceof ArrayBuffer
    ? [value.buffer]
    : []
}
