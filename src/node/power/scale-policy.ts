/** Evaluates and updates the autoscaling policy, whose rules can vary by time of day. */
import { MeshError } from '../../base/errors.ts'
import {
  formatTimeWindow,
  parseTimeWindow,
  windowAt,
  type LocalTime,
  type TimeWindow,
} from '../../base/week-hours.ts'
import {
  AUTOSCALE_SCHEDULES_MAX,
  type AutoscaleRequest,
  type ScalePolicy,
  type AutoscaleThresholds,
} from '../../wire/machines/machines.ts'

/** Returns the rule in effect at `time`, and as `holds` the time window that it comes from, if any. */
export function scaleRuleAt(
  { hours, ...always }: ScalePolicy,
  time: LocalTime,
): { readonly rule: AutoscaleThresholds; readonly holds: string | null } {
  const at = windowAt(
    hours.map((one) => windowOf(one.hours)),
    time,
  )
  const held = at === undefined ? undefined : hours[at]
  return {
    rule: {
      idleMs: held?.idleMs ?? always.idleMs,
      waitMs: held?.waitMs ?? always.waitMs,
      awake: held?.awake ?? always.awake,
    },
    holds: held?.hours ?? null,
  }
}

/** Returns the policy with a change applied. Throws MESH0604 if there would be too many time windows. */
export function updateScalePolicy(
  scale: ScalePolicy,
  { hours, idleMs, waitMs, awake }: Omit<AutoscaleRequest, 'machines' | 'isOn'>,
): ScalePolicy {
  const rule = {
    ...(idleMs === undefined ? {} : { idleMs }),
    ...(waitMs === undefined ? {} : { waitMs }),
    ...(awake === undefined ? {} : { awake }),
  }
  if (hours === undefined) return { ...scale, ...rule }
  if (hours === null) return { ...scale, ...rule, hours: [] }
  const name = formatTimeWindow(windowOf(hours))
  const known = scale.hours.find((one) => one.hours === name)
  if (known === undefined && scale.hours.length >= AUTOSCALE_SCHEDULES_MAX)
    throw new MeshError(
      'MESH0604',
      `${scale.hours.length} hours have a rule of their own already`,
      {
        hints: ['clear them: mesh autoscale --hours none'],
      },
    )
  const changed = { ...known, hours: name, ...rule }
  return {
    ...scale,
    hours:
      known === undefined
        ? [...scale.hours, changed]
        : scale.hours.map((one) => (one === known ? changed : one)),
  }
}

function windowOf(hours: string): TimeWindow {
  const window = parseTimeWindow(hours)
  if (window === undefined) throw new Error(`the schema let wrong hours pass: ${hours}`)
  return window
}
