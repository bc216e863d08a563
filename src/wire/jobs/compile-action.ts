/**
 * How a worker recognises the jobs of `mesh cc`. Such a job is an ordinary derivation whose script
 * (compile/job/derivation.ts) works on any worker. A worker that recognises it keeps its scratch files in memory, and
 * does not look for a make in its image.
 */

/** The `$0` of the script. */
export const COMPILE_SCRIPT_NAME = 'mesh-cc'

export function isCompile({
  argv,
  image,
}: {
  readonly argv: readonly string[]
  readonly image?: readonly unknown[] | undefined
}): boolean {
  const [shell, option, , name] = argv
  return (
    image !== undefined && shell === '/bin/sh' && option === '-c' && name === COMPILE_SCRIPT_NAME
  )
}

/** The variable with the path of the library that traces the compiler. */
export const TRACER_VARIABLE = 'mesh_tracer'
/** A worker puts its own tracer of this name here, if the variable has this path. */
export const workerTracerPath = (name: string): string => `/build/in/${name}`
/** The script's exit code if the tracer is not there. */
export const NO_TRACER_EXIT = 123

/**
 * The early output: one file that a direct job can send to its client while it still runs. The script writes
 * `EARLY_OUTPUT_DRAFT` and renames it to this path, so its image needs `mv`. Both are in /build/out, the only directory
 * of a compile that the worker sees. The file is not part of the job's result, and is not sent if it is empty.
 */
export const EARLY_OUTPUT_FILE = '/build/out/.early'
export const EARLY_OUTPUT_DRAFT = `${EARLY_OUTPUT_FILE}.draft`
export const EARLY_OUTPUT_BYTES_MAX = 64 * 1024 * 1024

/** Receives an early output in pieces, in order. The last piece may never arrive. */
export type EarlyOutputSink = (piece: {
  readonly bytes: Uint8Array<ArrayBuffer>
  readonly isLast: boolean
}) => Promise<void> | void
