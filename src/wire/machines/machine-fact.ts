/**
 * What a node tells people of its machine, with where it comes from. No job's place hangs on it; `mac` tells which of the
 * machines that are switched it is.
 */
import * as z from 'zod'
import { text } from '../core/names.ts'

/** Of one node. */
export const FACTS_MAX = 64
export const Fact = z.object({
  name: text(64),
  value: text(256),
  source: z.enum(['probed', 'declared', 'default']),
  /** Where it comes from, or why it is so. */
  how: text(512),
})
export type Fact = z.infer<typeof Fact>

/** The fact that says whether a node runs virtual machines, and why not. */
export const VM_FACT = 'vm'
/** The same for the guests of one system, on a node that is told to run virtual machines. */
export const vmFactOf = (system: string): string => `${VM_FACT} ${system}`
