/** Settings that limit how much of a machine builds may use: `[worker.owner]` and `[[worker.window]]`. */
import * as z from 'zod'
import { formatDuration, parseDuration, parseSize, formatExactSize } from '../../base/units.ts'
import { WORKER_POLICIES, type PolicySettings, type PolicyWindow } from './policy.ts'
import {
  formatTimeOfDay,
  MINUTES_PER_DAY,
  parseTimeOfDay,
  parseDays,
  WEEKDAYS,
} from '../../base/week-hours.ts'
import { checked } from './setting-schemas.ts'

const WINDOWS_MAX = 32
const CPUS_MAX = 4096
const IDLE_MS_MIN = 1000
const IDLE_MS_MAX = 24 * 3600 * 1000

const written = (isRight: (value: string) => boolean, form: string) =>
  z.string().max(64).refine(isRight, `expected ${form}`)

/** Schema for a time of day, as a string or a TOML local time (`from = 09:00:00`). */
const time = (isRight: (value: string) => boolean) =>
  z.preprocess(
    (value) => (value instanceof Date ? value.toISOString() : value),
    written(isRight, 'a time such as "09:00"'),
  )

const isIdleTime = (text: string): boolean => {
  const ms = parseDuration(text)
  return ms !== undefined && ms >= IDLE_MS_MIN && ms <= IDLE_MS_MAX
}

const cpus = z
  .int({ error: `expected a whole number from 0 to ${CPUS_MAX}` })
  .min(0)
  .max(CPUS_MAX)

export const WorkstationSettings = z.strictObject({
  cpus: cpus.default(1).describe('CPUs for builds while the workstation is in use or busy'),
  memory: written(
    (text) => text === 'auto' || (parseSize(text) ?? 0) > 0,
    'a size such as "2 GiB", or "auto"',
  )
    .default('auto')
    .describe('memory for builds then (default: auto, what is free)'),
  'idle-after': written(isIdleTime, 'a duration from 1s to 24h such as "10m"')
    .default('10m')
    .describe('time without input after which the workstation is idle'),
  battery: z
    .boolean('expected true or false')
    .default(false)
    .describe('build on battery as on mains'),
})

const WindowSettings = z
  .strictObject({
    days: written(
      (text) => parseDays(text) !== undefined,
      'days such as "mon-fri", "sat,sun" or "daily"',
    ).describe('days on which it begins'),
    from: time((text) => (parseTimeOfDay(text) ?? MINUTES_PER_DAY) < MINUTES_PER_DAY).describe(
      'local start time',
    ),
    to: time((text) => parseTimeOfDay(text) !== undefined).describe(
      'local end time; on the next day if it is not after from',
    ),
    cpus: cpus.optional().describe('maximum CPUs for builds in these hours'),
    policy: z.enum(WORKER_POLICIES).optional().describe('the policy of these hours'),
  })
  .refine(({ from, to }) => parseTimeOfDay(from) !== parseTimeOfDay(to), {
    error: 'it begins and ends at one time; a whole day is from = "00:00", to = "24:00"',
    path: ['to'],
  })
  .refine((window) => window.cpus !== undefined || window.policy !== undefined, {
    error: 'it changes nothing: give it cpus or policy',
  })

export const PolicyWindowSettings = z
  .array(WindowSettings)
  .max(WINDOWS_MAX)
  .default([])
  .describe('time windows with their own limits; the first match applies')

/** Valid keys of each subtable of `[worker]`, for error hints. */
export const POLICY_KEYS: Readonly<Record<string, readonly string[]>> = {
  owner: Object.keys(WorkstationSettings.shape),
  window: Object.keys(WindowSettings.shape),
}

export function policyConfigOf(worker: {
  readonly policy: PolicySettings['name']
  readonly owner: z.infer<typeof WorkstationSettings>
  readonly window: z.infer<typeof PolicyWindowSettings>
}): PolicySettings {
  const { owner } = worker
  return {
    name: worker.policy,
    owner: {
      cpus: owner.cpus,
      memoryBytes: parseSize(owner.memory),
      idleAfterMs: checked(parseDuration(owner['idle-after'])),
      isBatteryFine: owner.battery,
    },
    windows: worker.window.map(({ days, from, to, cpus: most, policy }) => ({
      days: checked(parseDays(days)),
      from: checked(parseTimeOfDay(from)),
      to: checked(parseTimeOfDay(to)),
      cpus: most,
      policy,
    })),
  }
}

/** Formats the policy as TOML lines for `mesh-node config check`. */
export function formatPolicyToml({ owner, windows }: PolicySettings): string[] {
  return [
    '',
    '[worker.owner]',
    `cpus = ${owner.cpus}`,
    `memory = ${owner.memoryBytes === undefined ? '"auto"' : JSON.stringify(formatExactSize(owner.memoryBytes))}`,
    `idle-after = ${JSON.stringify(formatDuration(owner.idleAfterMs))}`,
    `battery = ${owner.isBatteryFine}`,
    ...windows.flatMap(shownWindow),
  ]
}

function shownWindow({ days, from, to, cpus: most, policy }: PolicyWindow): string[] {
  return [
    '',
    '[[worker.window]]',
    `days = ${JSON.stringify(days.map((day) => WEEKDAYS[day]).join(','))}`,
    `from = ${JSON.stringify(formatTimeOfDay(from))}`,
    `to = ${JSON.stringify(formatTimeOfDay(to))}`,
    ...(most === undefined ? [] : [`cpus = ${most}`]),
    ...(policy === undefined ? [] : [`policy = ${JSON.stringify(policy)}`]),
  ]
}
