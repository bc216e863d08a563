/** Workload presets, with the typical resource needs of one job. */

const MIB = 1024 ** 2

/** Initial resource estimates. The mesh later learns the real needs of each derivation. */
export interface JobKind {
  readonly text: string
  /** Number of CPUs beyond which a job gets little faster. */
  readonly cpusPerJob: number
  /** Memory that a job needs for each CPU that it uses. */
  readonly memoryPerCpuBytes: number
  readonly why: string
}

export const JOB_KIND_NAMES = ['c', 'large-c', 'java', 'mixed'] as const
export type JobKindName = (typeof JOB_KIND_NAMES)[number]

export const JOB_KINDS: Readonly<Record<JobKindName, JobKind>> = {
  c: {
    text: 'C programs and small C++',
    cpusPerJob: 2,
    memoryPerCpuBytes: 512 * MIB,
    why: 'a C compiler takes 50 to 500 MiB',
  },
  'large-c': {
    text: 'large C++, Rust, linking with LTO',
    cpusPerJob: 8,
    memoryPerCpuBytes: 2048 * MIB,
    why: 'a compiler or linker of large C++ or Rust takes 1 to 4 GiB',
  },
  java: {
    text: 'Java, Kotlin, Scala, JavaScript',
    cpusPerJob: 4,
    memoryPerCpuBytes: 1024 * MIB,
    why: 'a virtual machine takes 2 to 4 GiB and uses about four CPUs',
  },
  mixed: {
    text: 'some of everything',
    cpusPerJob: 4,
    memoryPerCpuBytes: 1024 * MIB,
    why: '1 GiB for each compiler is enough for most packages of a distribution',
  },
}

export const isJobKind = (word: string): word is JobKindName => Object.hasOwn(JOB_KINDS, word)
