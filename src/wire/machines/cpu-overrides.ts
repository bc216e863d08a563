/**
 * Manual CPU count overrides for nodes and jobs: the bodies of `/api/slots`, `/api/nodes/slots` and
 * `/api/jobs/ID/slots`. A node override also applies to matching nodes that join later.
 */
import * as z from 'zod'
import { PeerId, text } from '../core/names.ts'

/** Maximum CPU count of an override. */
export const CPU_OVERRIDE_MAX = 4096
/** Maximum duration of a temporary node override. */
const OVERRIDE_MS_MAX = 365 * 24 * 3600 * 1000

const iso = z.string()
const count = z.int().min(0)

export const NodeCpuOverrideRequest = z.object({
  selector: text(256).min(1),
  /** CPUs to offer to builds; null removes the override. */
  cpus: count.max(CPU_OVERRIDE_MAX).nullable(),
  /** Duration of the override; null means indefinite. */
  forMs: z.int().min(1).max(OVERRIDE_MS_MAX).nullable().default(null),
  reason: text(512).default(''),
})
export type NodeCpuOverrideRequest = z.infer<typeof NodeCpuOverrideRequest>

/** Overrides a job's CPU count; null removes the override. */
export const JobCpuOverrideRequest = z.object({
  cpus: z.int().min(1).max(CPU_OVERRIDE_MAX).nullable(),
})
export type JobCpuOverrideRequest = z.infer<typeof JobCpuOverrideRequest>

/** A CPU count override, with its author and time. */
export const CpuCountOverride = z.object({ cpus: count, by: z.string(), at: iso })
export type CpuCountOverride = z.infer<typeof CpuCountOverride>

const NodeCpuOverrideView = z.object({
  selector: z.string(),
  cpus: count,
  reason: z.string(),
  by: z.string(),
  at: iso,
  until: iso.nullable(),
  /** Nodes that currently match, with their reported CPUs. Nodes behind relays are not listed. */
  nodes: z.array(
    z.object({ name: z.string(), peerId: PeerId, state: z.string(), cpus: count, busy: count }),
  ),
})
export type NodeCpuOverrideView = z.infer<typeof NodeCpuOverrideView>

const JobCpuOverrideView = z.object({
  job: z.string(),
  name: z.string(),
  request: z.string(),
  state: z.string(),
  /** The job's current CPU count; null if it is not running. */
  has: count.nullable(),
  ...CpuCountOverride.shape,
})
export type JobCpuOverrideView = z.infer<typeof JobCpuOverrideView>

export const CpuOverridesView = z.object({
  nodes: z.array(NodeCpuOverrideView),
  jobs: z.array(JobCpuOverrideView),
})
export type CpuOverridesView = z.infer<typeof CpuOverridesView>
