/** Converts CPU count overrides to their API form. */
import type { SlotsMark } from '../../wire/machines/slots.ts'
import type { Moment } from '../state/events.ts'
import type { Slots } from '../state/model.ts'
import type { ActiveSlots } from '../nodes/node-slots.ts'

export const iso = (wallMs: number): string => new Date(wallMs).toISOString()

export function slotsMark({ cpus, by, atWall }: Slots): SlotsMark {
  return { cpus, by, at: iso(atWall) }
}

/** Like `slotsMark`, but adds the reason and expiry time. */
export function nodeSlotsMark(
  { cpus, by, atWall, reason, endMs }: ActiveSlots,
  { nowMs, wallMs }: Moment,
): SlotsMark & { reason: string; until: string | null } {
  const until = Number.isFinite(endMs) ? iso(wallMs + Math.max(0, endMs - nowMs)) : null
  return { ...slotsMark({ cpus, by, atWall }), reason, until }
}
