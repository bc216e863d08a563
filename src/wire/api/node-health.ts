/** `POST /api/node-health`: a node tells the root what is wrong with it, at each heartbeat for as long as that lasts. */
import * as z from 'zod'
import { PeerId } from '../core/names.ts'

export const FAILING_TASKS_MAX = 16
export const OUTDATED_PEERS_MAX = 16
export const HEALTH_TEXT_MAX = 1024

const TaskFailure = z.object({
  task: z.string().max(64),
  /** The message of the latest error. */
  error: z.string().max(HEALTH_TEXT_MAX),
  /** The time since the first of the consecutive failures. */
  forMs: z.int().min(0),
})

export const NodeHealth = z.object({
  node: PeerId,
  tasks: z.array(TaskFailure).max(FAILING_TASKS_MAX),
  /** Why the store is full. The root does not otherwise know that of a node below a relay. */
  full: z.string().max(HEALTH_TEXT_MAX).optional(),
  /** A line for each member that the node refuses because of its version. */
  outdated: z.array(z.string().max(HEALTH_TEXT_MAX)).max(OUTDATED_PEERS_MAX).optional(),
})
export type NodeHealth = z.infer<typeof NodeHealth>

/** A background task that keeps failing, with the name of its node. */
export const FailingTask = TaskFailure.extend({ node: z.string() })
export type FailingTask = z.infer<typeof FailingTask>
