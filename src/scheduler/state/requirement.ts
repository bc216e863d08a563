/** What a job requires of a node. */
import type { KernelNeed, Userland } from '../../wire/jobs/environment.ts'

/** A place where a job may run. If several match an environment, the one with its machine counts. */
export interface JobPlace {
  readonly system: string
  /** Only for environments of such a machine; left out: of any other. */
  readonly machine?: string | undefined
  readonly image: boolean
}

/** Everything about a job that matching looks at. Jobs with equal requirements share one queue. */
export interface Requirement {
  readonly hosts: readonly string[]
  readonly isFetch: boolean
  readonly sealed: boolean
  readonly features: readonly string[]
  /** Programs whose contents are part of the job's fingerprint. */
  readonly tools: readonly string[]
  /** Programs that a node must have, sorted; not checked where an image is the userland. */
  readonly programs: readonly string[]
  readonly cpusMin: number
  readonly cpusMax: number
  readonly memoryBytes: number
  readonly diskBytes: number
  /** Places where the job is built in an image; empty if it never is. */
  readonly places: readonly JobPlace[]
  /** The system of the machine, native or emulating: a lease names the chosen environment. */
  readonly machine?: string | undefined
  /** Set for a job that runs in a virtual machine. */
  readonly vm?: KernelNeed | undefined
  /** By system: the userland that the requests are bound to. */
  readonly bindings: ReadonlyMap<string, Userland>
  /** Equal for equal requirements. */
  readonly key: string
}
