/** Converts CPU count overrides to their API form. */
import type { CpuCountOverride } from '../../wire/machines/cpu-overrides.ts'
import type { EventTime } from '../state/events.ts'
import type { JobCpuOverride } from '../state/model.ts'
import type { ActiveCpuOverride } from '../nodes/cpu-overrides.ts'

export const isoTimestamp = (wallMs: number): string => new Date(wallMs).toISOString()

export function cpuOverrideView({ cpus, by, atWall }: JobCpuOverride): CpuCountOverride {
  return { cpus, by, at: isoTimestamp(atWall) }
}

/** Like `cpuOverrideView`, but adds the reason and expiry time. */
export function nodeCpuOverrideView(
  { cpus, by, atWall, reason, endMs }: ActiveCpuOverride,
  { nowMs, wallMs }: EventTime,
): CpuCountOverride & { reason: string; until: string | null } {
  const until = Number.isFinite(endMs) ? isoTimestamp(wallMs + Math.max(0, endMs - nowMs)) : null
  return { ...cpuOverrideView({ cpus, by, atWall }), reason, until }
}
