/** Converts CPU count overrides to their API form. */
import type { SlotsOverride } from '../../wire/machines/slots.ts'
import type { Moment } from '../state/events.ts'
import type { JobCpuOverride } from '../state/model.ts'
import type { ActiveCpuOverride } from '../nodes/cpu-overrides.ts'

export const iso = (wallMs: number): string => new Date(wallMs).toISOString()

export function cpuOverrideView({ cpus, by, atWall }: JobCpuOverride): SlotsOverride {
  return { cpus, by, at: iso(atWall) }
}

/** Like `cpuOverrideView`, but adds the reason and expiry time. */
export function nodeCpuOverrideView(
  { cpus, by, atWall, reason, endMs }: ActiveCpuOverride,
  { nowMs, wallMs }: Moment,
): SlotsOverride & { reason: string; until: string | null } {
  const until = Number.isFinite(endMs) ? iso(wallMs + Math.max(0, endMs - nowMs)) : null
  return { ...cpuOverrideView({ cpus, by, atWall }), reason, until }
}
