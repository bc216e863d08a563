/** The share of a machine that is currently available for builds, and why. */
import * as z from 'zod'
import { text } from '../core/names.ts'

const count = z.int().min(0)

export const SharingPolicyWire = z.object({
  /** The active policy, chosen by the machine's user or a schedule, e.g. `dedicated` or `when-idle`. */
  name: text(32),
  /** CPUs available for builds, out of the total in `of`. */
  cpus: count,
  of: count,
  /** Total memory for builds. */
  wholeMemoryBytes: count,
  reason: text(512),
  /** When the policy is next expected to change, in Unix milliseconds by the node's clock. */
  untilWall: count.optional(),
})
export type SharingPolicyWire = z.infer<typeof SharingPolicyWire>

export const SharingPolicyView = SharingPolicyWire.omit({ untilWall: true }).extend({
  until: z.iso.datetime().optional(),
})
export type SharingPolicyView = z.infer<typeof SharingPolicyView>
