/**
 * Power-managed machines: their stored form at the root, and the bodies of `/api/machines`, `/api/autoscale`,
 * `/api/power` and `/api/power-work`. See docs/openapi.json.
 */
import * as z from 'zod'
import { parseTimeWindow } from '../../base/week-hours.ts'
import { CredentialName, ImageName, NodeName, text } from '../core/names.ts'
import { EntryJson, EntryWire, type Entry } from '../core/tree.ts'
import { WallMs } from '../trust/certificate.ts'
import { BOX_KEY_BYTES } from '../trust/sealed-box.ts'

export const MACHINES_MAX = 1_000
export const POWER_COMMANDS_MAX = 4_000
/** Maximum number of machines per API request. */
const NAMES_MAX = 256
const MACS_MAX = 16
const WATTS_MAX = 100_000
const MINUTE_MS = 60_000
const WEEK_MS = 7 * 24 * 60 * MINUTE_MS

/** `provision` network-boots the machine as a mesh node; `boot` boots another of its boot entries once. */
export const PowerAction = z.enum([
  'on',
  'off',
  'cycle',
  'status',
  'interrupt',
  'provision',
  'boot',
])
export type PowerAction = z.infer<typeof PowerAction>

const Mac = z.string().regex(/^(?:[0-9a-f]{2}:){5}[0-9a-f]{2}$/, 'a MAC has six bytes in hex')

/** Normalizes a MAC address in any common notation; undefined if it is invalid. */
export function macOf(written: string): string | undefined {
  const digits = written.trim().toLowerCase().replaceAll(/[:.-]/g, '')
  return /^[0-9a-f]{12}$/.test(digits) ? digits.match(/../g)?.join(':') : undefined
}

/** A value passed to helper programs, which read their input line by line. */
const word = text(128).regex(/^\P{Cc}*$/u, 'control characters are not allowed')

const reached = {
  /** Power address, e.g. `ipmi:10.0.0.7` or `wol:52:54:00:12:34:56`; see src/node/power/power-address.ts. */
  power: text(1024),
  /** User name for the machine's power controller. */
  user: word.optional(),
  /** Name of a program that prints the machine's console, in `power/` of the controlling node's data directory. */
  console: text(64)
    .regex(/^\w[\w.+-]*$/, 'expected the name of a program')
    .optional(),
  /** Selects the machine on a shared controller: an outlet of a power strip, or a system in a chassis. */
  outlet: word.optional(),
}

export const PutMachineRequest = z.object({
  ...reached,
  /** Name of the mesh secret that holds the controller's password. */
  secret: CredentialName.optional(),
  /** The node that controls the machine's power; the root by default. */
  via: NodeName.optional(),
  macs: z.array(Mac).max(MACS_MAX).default([]),
  /** Power draw under load. */
  watts: z.int().min(1).max(WATTS_MAX).optional(),
  /** Whether to power the machine on when jobs would otherwise wait too long. */
  wake: z.boolean().default(false),
  /** Whether to power the machine off after it has been idle for long. */
  sleep: z.boolean().default(false),
})
export type PutMachineRequest = z.infer<typeof PutMachineRequest>

export const StoredMachine = PutMachineRequest.extend({
  name: NodeName,
  by: text(256),
  atWallMs: WallMs,
  /** Null if the power state is unknown. */
  isOn: z.boolean().nullable(),
  /** When the machine was powered on, if its node has not connected yet. */
  wokenWallMs: WallMs.nullable(),
  /** Why the machine does not respond to power commands. */
  broken: text(1024).nullable(),
  /** The drain (an order to accept no new jobs) under which the machine was powered off. */
  drain: text(256).nullable(),
  /** Duration of the last wake-up; null if unknown. */
  wakeMs: z.int().min(0).nullable().default(null),
  /** Image to network-boot at each power-on; null to boot from disk. */
  image: ImageName.nullable().default(null),
  /** The pending one-time boot entry, kept until the machine is back. */
  once: text(256).nullable().default(null),
})
export type StoredMachine = z.infer<typeof StoredMachine>

/** A boot image and its architecture, as `uname -m` names it. */
const startOf = <E extends z.ZodType<Entry>>(entry: E) => ({ image: entry, kind: text(16) })
/** Name of the join token among a power command's secrets. */
export const JOIN_TOKEN_SECRET_NAME = 'join-token'

const CommandState = z.enum(['waiting', 'running', 'done', 'failed', 'dropped'])

export const StoredPowerCommand = z.object({
  id: text(64),
  machine: NodeName,
  /** The power action. A power cycle is stored as two commands. */
  action: PowerAction.exclude(['cycle']),
  by: text(256),
  atWallMs: WallMs,
  /** Id of the command that must finish first. */
  after: text(64).nullable(),
  /** Whether to skip waiting for running jobs and for a clean shutdown. */
  isForced: z.boolean(),
  /** The boot image, for `provision`. */
  start: z.object(startOf(EntryWire)).nullable().default(null),
  /** The boot loader entry, for `boot`. */
  entry: text(256).nullable().default(null),
  state: CommandState,
  /** Id of the node process run that the command was assigned to. */
  boot: text(64).nullable(),
  endedWallMs: WallMs.nullable(),
  note: text(1024),
})
export type StoredPowerCommand = z.infer<typeof StoredPowerCommand>

const AutoscaleThresholds = z.object({
  /** Idle time after which a machine is powered off. */
  idleMs: z.int().min(MINUTE_MS).max(WEEK_MS),
  /** A machine is woken if jobs would start at least this much sooner on it. */
  waitMs: z.int().min(0).max(WEEK_MS),
  /** Minimum number of powered-on machines per system. */
  awake: z.int().min(0).max(MACHINES_MAX),
})
export type AutoscaleThresholds = z.infer<typeof AutoscaleThresholds>

/** A weekly schedule such as "mon-fri 08:00-18:00", in the root's local time. */
const Hours = text(64).refine((written) => parseTimeWindow(written) !== undefined, {
  error: 'expected hours such as "mon-fri 08:00-18:00"',
})
export const AUTOSCALE_SCHEDULES_MAX = 32

export const ScalePolicy = AutoscaleThresholds.extend({
  /** Scheduled overrides. The first match applies, and omitted fields come from the base rule. */
  hours: z
    .array(AutoscaleThresholds.partial().extend({ hours: Hours }))
    .max(AUTOSCALE_SCHEDULES_MAX)
    .default([]),
})
export type ScalePolicy = z.infer<typeof ScalePolicy>
export const SCALE_POLICY_DEFAULT: ScalePolicy = {
  idleMs: 15 * MINUTE_MS,
  waitMs: MINUTE_MS,
  awake: 0,
  hours: [],
}

export const StoredMachines = z.object({
  v: z.literal(1),
  scale: ScalePolicy.default(SCALE_POLICY_DEFAULT),
  machines: z.array(StoredMachine),
  commands: z.array(StoredPowerCommand),
})

export type StoredMachines = z.infer<typeof StoredMachines>

export const MachineView = z.object({
  name: z.string(),
  power: z.string(),
  user: z.string().optional(),
  outlet: z.string().optional(),
  console: z.string().optional(),
  secret: z.string().optional(),
  /** The node that controls the machine's power. */
  via: z.string(),
  macs: z.array(z.string()),
  wake: z.boolean(),
  sleep: z.boolean(),
  watts: z.int().optional(),
  wakeMs: z.int().nullable(),
  image: z.string().nullable(),
  state: z.enum(['on', 'off', 'waking', 'broken', 'unknown']),
  /** The node that runs on the machine, if one was seen. */
  node: z.string().nullable(),
  /** Why the machine is broken, or what it is waiting for. */
  note: z.string(),
  by: z.string(),
  at: z.string(),
})
export type MachineView = z.infer<typeof MachineView>

export const AutoscaleRequest = AutoscaleThresholds.partial().extend({
  /** Restricts the rule to these hours. Null removes all scheduled overrides. */
  hours: Hours.nullable().optional(),
  /** The machines that `isOn` applies to; all by default. */
  machines: z.array(NodeName).min(1).max(NAMES_MAX).optional(),
  /** Enables or disables autoscaling for the machines. */
  isOn: z.boolean().optional(),
})
export type AutoscaleRequest = z.infer<typeof AutoscaleRequest>

export const AutoscaleView = ScalePolicy.extend({
  machines: z.array(
    z.object({
      name: z.string(),
      state: MachineView.shape.state,
      /** Whether the machine is powered on (`wake`) and off (`sleep`) automatically. */
      wake: z.boolean(),
      sleep: z.boolean(),
      /** The action that the autoscaler takes, or would take if enabled. */
      action: z.enum(['on', 'off']).nullable(),
      why: z.string(),
    }),
  ),
  /** The weekly time window whose autoscaling settings apply now; null if there is none. */
  holds: z.string().nullable(),
  /** CPUs of running plus waiting jobs; a metric for external autoscalers. */
  wantedCpus: z.int().min(0),
})
export type AutoscaleView = z.infer<typeof AutoscaleView>

export const PowerView = z.object({
  id: z.string(),
  machine: z.string(),
  action: z.string(),
  by: z.string(),
  at: z.string(),
  state: CommandState,
  endedAt: z.string().nullable(),
  note: z.string(),
})
export type PowerView = z.infer<typeof PowerView>

/** Sets a machine's network boot image; null makes it boot from disk again. */
export const ProvisionRequest = z.object({ image: ImageName.nullable() })
export type ProvisionRequest = z.infer<typeof ProvisionRequest>
export const BootRequest = z.object({ entry: text(256) })
export type BootRequest = z.infer<typeof BootRequest>

export const PowerRequest = z.object({
  machines: z.array(NodeName).min(1).max(NAMES_MAX),
  action: PowerAction.exclude(['provision', 'boot']),
  /** Skip waiting for running jobs and for a clean shutdown. */
  force: z.boolean().default(false),
})
export type PowerRequest = z.infer<typeof PowerRequest>

const Consoles = z.array(z.object({ machine: NodeName, line: text(1024) })).max(MACHINES_MAX)

/** A controlling node's report of its running and finished power commands. Resent until the root responds. */
export const PowerReport = z.object({
  /** Public key to which passwords are encrypted. */
  key: z.base64().max(4 * Math.ceil(BOX_KEY_BYTES / 3)),
  /** Random id of the process run. Commands started by an earlier run have an unknown outcome. */
  boot: text(64),
  /** Whether the node is stopping and accepts no new commands. */
  isLeaving: z.boolean(),
  running: z.array(text(64)).max(POWER_COMMANDS_MAX),
  ended: z
    .array(
      z.object({
        id: text(64),
        isDone: z.boolean(),
        /** True if the machine failed to respond; false if the command was invalid and never sent. */
        isBroken: z.boolean(),
        isOn: z.boolean().nullable(),
        note: text(1024),
      }),
    )
    .max(POWER_COMMANDS_MAX),
  /** Console lines that explain why powered-on machines are not coming up. */
  consoles: Consoles.default([]),
})
export type PowerReport = z.infer<typeof PowerReport>

export const PowerTask = z.object({
  id: text(64),
  action: PowerAction.exclude(['cycle']),
  isForced: z.boolean(),
  /** Whether this repeats an earlier try whose outcome is unknown. */
  isAgain: z.boolean(),
  machine: z.object({ name: NodeName, macs: z.array(Mac).max(MACS_MAX).default([]), ...reached }),
  start: z.object(startOf(EntryJson)).optional(),
  entry: text(256).optional(),
  /** Encrypted dag-cbor of `SecretValues`, with the machine's password and join token if there are any. */
  sealed: z.base64().optional(),
})
export type PowerTask = z.infer<typeof PowerTask>

export const PowerPollResponse = z.object({
  tasks: z.array(PowerTask).max(POWER_COMMANDS_MAX),
  /** Delay until the next poll, if anything is scheduled. */
  againMs: z.int().min(0).nullable(),
})
export type PowerPollResponse = z.infer<typeof PowerPollResponse>
