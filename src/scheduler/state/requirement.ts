/** What a job requires of a node. */
import type { VmKernelRequirement, Userland } from '../../wire/jobs/environment.ts'

/** A system that a job may run on. If several entries match an environment, the one with `machine` wins. */
export interface JobTargetSystem {
  readonly system: string
  /** Applies only to machines of this native system; if omitted, to all machines that have no entry of their own. */
  readonly machine?: string | undefined
  readonly image: boolean
}

/** All properties of a job that affect matching. Jobs with equal requirements share one queue. */
export interface Requirement {
  readonly hosts: readonly string[]
  readonly isFetch: boolean
  readonly sealed: boolean
  /** The users who wait for the job, sorted. Set only if it may run without a sandbox. */
  readonly users?: readonly string[] | undefined
  readonly features: readonly string[]
  /** Programs whose contents are part of the job's fingerprint. */
  readonly tools: readonly string[]
  /** Programs that the node must have, sorted. Not checked for image builds. */
  readonly programs: readonly string[]
  readonly cpusMin: number
  readonly cpusMax: number
  readonly memoryBytes: number
  readonly diskBytes: number
  /** For each system, whether the job uses an image; empty if it never does. */
  readonly places: readonly JobTargetSystem[]
  /** The required native system of the machine. Set for leases, whose environment is already chosen. */
  readonly machine?: string | undefined
  /** Set for a job that runs in a virtual machine. */
  readonly vm?: VmKernelRequirement | undefined
  /** The userland that the job's requests are bound to, for each system. */
  readonly bindings: ReadonlyMap<string, Userland>
  /** A canonical string that identifies the requirement. */
  readonly key: string
}
