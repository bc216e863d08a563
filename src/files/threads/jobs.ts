/**
 * The table of jobs that file threads can run.
 *
 * A job is a generator over blocking calls. It yields undefined about every millisecond to let other jobs run, a
 * promise to await it, or a value to report or ask something; it then waits for the next value. Values are copied
 * between threads, except for an ArrayBuffer in a field `buffer`, which is transferred.
 */
import type { NarScanRequest } from '../../formats/nar-scanner.ts'
import type { Chunk } from '../../wire/blobs/chunk-list.ts'
import type { BlobRef, Digest } from '../../wire/core/digest.ts'
import type { Entry } from '../../wire/core/tree.ts'
import {
  assembleNarJob,
  hashStreamJob,
  type AssembleAnswer,
  type AssembledPiece,
  type AssembleInput,
  type HashedStream,
} from './archive-jobs.ts'
import type { BlobFileAttributes } from './blob-file-creator.ts'
import { checkFilesJob, type CheckedFile, type FileToCheck } from './check-job.ts'
import { materializeJob, type MaterializeResult, type MaterializeInput } from './materialize-job.ts'
import { packJob, type Pack, type PackInput } from './pack-job.ts'
import {
  chunkFileJob,
  hashFileJob,
  hashRangesJob,
  type FileRange,
  type HashedFile,
} from './read-jobs.ts'
import { removeTreeJob } from './remove-job.ts'
import {
  unpackJob,
  type UnpackAnswer,
  type UnpackedNar,
  type UnpackInput,
  type UnpackQuestion,
} from './unpack-job.ts'
import {
  importFileJob,
  importNixObjectJob,
  importTreeJob,
  writeFileJob,
  type ImportedFile,
  type ImportedNixObject,
  type FileImportOptions,
  type BufferToWrite,
  type RecycledBuffer,
} from './write-jobs.ts'

interface JobType<I, R, P = never, S = undefined> {
  readonly input: I
  readonly result: R
  readonly yielded: P
  readonly sent: S
}

interface JobTypes {
  'hash-file': JobType<string, HashedFile>
  'hash-ranges': JobType<
    { readonly path: string; readonly ranges: readonly FileRange[] },
    (Digest | undefined)[]
  >
  'chunk-file': JobType<string, readonly Chunk[]>
  'check-files': JobType<readonly FileToCheck[], readonly CheckedFile[]>
  'write-file': JobType<
    BlobFileAttributes & { readonly path: string },
    BlobRef,
    RecycledBuffer,
    BufferToWrite
  >
  'take-file': JobType<FileImportOptions & { readonly path: string }, ImportedFile>
  'take-tree': JobType<
    FileImportOptions & { readonly path: string },
    Entry,
    readonly ImportedFile[]
  >
  pack: JobType<PackInput, Pack>
  unpack: JobType<UnpackInput, UnpackedNar | undefined, UnpackQuestion, UnpackAnswer>
  'take-store-object': JobType<
    FileImportOptions & { readonly path: string; readonly scan: NarScanRequest },
    ImportedNixObject,
    readonly ImportedFile[]
  >
  materialize: JobType<MaterializeInput, MaterializeResult>
  'remove-tree': JobType<string, void>
  'assemble-nar': JobType<AssembleInput, void, AssembledPiece, AssembleAnswer>
  'hash-stream': JobType<
    { readonly wantsChecksums: boolean },
    HashedStream,
    RecycledBuffer,
    BufferToWrite
  >
}
export type JobName = keyof JobTypes
export type FileJobInput<N extends JobName> = JobTypes[N]['input']
export type FileJobResult<N extends JobName> = JobTypes[N]['result']
export type FileJobYield<N extends JobName> = JobTypes[N]['yielded']
export type JobResumeValue<N extends JobName> = JobTypes[N]['sent']

export type FileJob<N extends JobName> = Generator<
  FileJobYield<N> | Promise<void> | undefined,
  FileJobResult<N>,
  JobResumeValue<N> | undefined
>

export const FILE_JOBS: {
  readonly [N in JobName]: (input: FileJobInput<N>) => FileJob<N>
} = {
  'hash-file': hashFileJob,
  'hash-ranges': hashRangesJob,
  'chunk-file': chunkFileJob,
  'check-files': checkFilesJob,
  'write-file': writeFileJob,
  'take-file': importFileJob,
  'take-tree': importTreeJob,
  pack: packJob,
  unpack: unpackJob,
  'take-store-object': importNixObjectJob,
  materialize: materializeJob,
  'remove-tree': removeTreeJob,
  'assemble-nar': assembleNarJob,
  'hash-stream': hashStreamJob,
}
