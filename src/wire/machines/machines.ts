/**
 * Machines that the mesh switches on and off: as the root keeps them, and in its API.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/machines | → MachineView[], by name |
 * | GET /api/machines/NAME | → MachineView |
 * | POST /api/machines/NAME | MachineOrder → MachineView |
 * | POST /api/machines/NAME/remove | → MachineView |
 * | POST /api/machines/NAME/clear | → MachineView: it is no longer broken |
 * | GET /api/autoscale | → ScaleView: which machines should be on, and why |
 * | POST /api/autoscale | ScaleOrder → ScaleView |
 * | POST /api/machines/NAME/provision | ProvisionOrder → PowerView[] |
 * | POST /api/machines/NAME/boot | BootOrder → PowerView[] |
 * | GET /api/power | → PowerView[], the newest first |
 * | POST /api/power | PowerOrder → PowerView[] |
 * | POST /api/power-work | PowerReport → PowerWork: what the node beside a machine asks |
 */
import * as z from 'zod'
import { parseHours } from '../../base/week-hours.ts'
import { CredentialName, ImageName, NodeName, text } from '../core/names.ts'
import { EntryJson, EntryWire, type Entry } from '../core/tree.ts'
import { WallMs } from '../trust/certificate.ts'
import { BOX_KEY_BYTES } from '../trust/sealed-box.ts'

export const MACHINES_MAX = 1_000
/** Commands that wait or run. */
export const POWER_COMMANDS_MAX = 4_000
/** Machines of one order. */
const NAMES_MAX = 256
const MACS_MAX = 16
const WATTS_MAX = 100_000
const MINUTE_MS = 60_000
const WEEK_MS = 7 * 24 * 60 * MINUTE_MS

/**
 * `provision` makes the machine start from the network, as a node of the mesh; `boot` starts another of its systems once.
 */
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

/** `52:54:00:12:34:56`. */
const Mac = z.string().regex(/^(?:[0-9a-f]{2}:){5}[0-9a-f]{2}$/, 'a MAC has six bytes in hex')

/** Undefined for what is no MAC, in any of the usual spellings. */
export function macOf(written: string): string | undefined {
  const digits = written.trim().toLowerCase().replaceAll(/[:.-]/g, '')
  return /^[0-9a-f]{12}$/.test(digits) ? digits.match(/../g)?.join(':') : undefined
}

/** Words for programs, which read them by lines. */
const word = text(128).regex(/^\P{Cc}*$/u, 'control characters are not allowed')

const reached = {
  /** `ipmi:10.0.0.7`, `wol:52:54:00:12:34:56`: see src/node/power/power-address.ts. */
  power: text(1024),
  /** Of the machine's controller. */
  user: word.optional(),
  /** A program of the node beside it that prints its console, by its name in `power/` of the data directory. */
  console: text(64)
    .regex(/^\w[\w.+-]*$/, 'expected the name of a program')
    .optional(),
  /** Which of several machines it is there: a plug of a power strip, a system of a chassis. */
  outlet: word.optional(),
}

export const MachineOrder = z.object({
  ...reached,
  /** The password, by its name among the secrets of the mesh. */
  secret: CredentialName.optional(),
  /** The node that switches it; the root where it is left out. */
  via: NodeName.optional(),
  macs: z.array(Mac).max(MACS_MAX).default([]),
  /** What it draws when it works, in watts. */
  watts: z.int().min(1).max(WATTS_MAX).optional(),
  /** It is switched on when jobs would wait too long without it. */
  wake: z.boolean().default(false),
  /** It is switched off when it has had nothing to do for long. */
  sleep: z.boolean().default(false),
})
export type MachineOrder = z.infer<typeof MachineOrder>

export const StoredMachine = MachineOrder.extend({
  name: NodeName,
  by: text(256),
  atWallMs: WallMs,
  /** Null where that is not known. */
  isOn: z.boolean().nullable(),
  /** When it was switched on and has not come back yet. */
  wokenWallMs: WallMs.nullable(),
  /** Why it does not obey. */
  broken: text(1024).nullable(),
  /** The drain that it was switched off under. */
  drain: text(256).nullable(),
  /** How long it took to come back when it was switched on last; null where that is not known. */
  wakeMs: z.int().min(0).nullable().default(null),
  /** What it starts from whenever it is switched on; null for its own disk. */
  image: ImageName.nullable().default(null),
  /** The entry that it was to start once, until it is back. */
  once: text(256).nullable().default(null),
})
export type StoredMachine = z.infer<typeof StoredMachine>

/** What a machine is to start from, and what it is, as `uname -m` says it. */
const startOf = <E extends z.ZodType<Entry>>(entry: E) => ({ image: entry, kind: text(16) })
/** Among the secrets that come with a command. */
export const JOIN_TOKEN = 'join-token'

const CommandState = z.enum(['waiting', 'running', 'done', 'failed', 'dropped'])

export const StoredCommand = z.object({
  id: text(64),
  machine: NodeName,
  /** `cycle` is two of them. */
  action: PowerAction.exclude(['cycle']),
  by: text(256),
  atWallMs: WallMs,
  /** Only once this one is done. */
  after: text(64).nullable(),
  /** Whatever runs there, and without asking its system. */
  isForced: z.boolean(),
  /** Of `provision`. */
  start: z.object(startOf(EntryWire)).nullable().default(null),
  /** Of `boot`: the entry of its boot loader. */
  entry: text(256).nullable().default(null),
  state: CommandState,
  /** Of the process that it was given to. */
  boot: text(64).nullable(),
  endedWallMs: WallMs.nullable(),
  note: text(1024),
})
export type StoredCommand = z.infer<typeof StoredCommand>

/** When machines are switched by themselves. */
const ScaleRule = z.object({
  /** A machine without work is switched off after so long. */
  idleMs: z.int().min(MINUTE_MS).max(WEEK_MS),
  /** Jobs that would start so much later than a sleeping machine could are worth waking it. */
  waitMs: z.int().min(0).max(WEEK_MS),
  /** Machines of each system that are on, whatever there is to do. */
  awake: z.int().min(0).max(MACHINES_MAX),
})
export type ScaleRule = z.infer<typeof ScaleRule>

/** "mon-fri 08:00-18:00", in the local time of the root. */
const Hours = text(64).refine((written) => parseHours(written) !== undefined, {
  error: 'expected hours such as "mon-fri 08:00-18:00"',
})
export const SCALE_HOURS_MAX = 32

export const ScalePolicy = ScaleRule.extend({
  /** Times with a rule of their own; the first that holds counts. What one leaves out is as at other times. */
  hours: z
    .array(ScaleRule.partial().extend({ hours: Hours }))
    .max(SCALE_HOURS_MAX)
    .default([]),
})
export type ScalePolicy = z.infer<typeof ScalePolicy>
export const SCALE_POLICY: ScalePolicy = {
  idleMs: 15 * MINUTE_MS,
  waitMs: MINUTE_MS,
  awake: 0,
  hours: [],
}

export const StoredMachines = z.object({
  v: z.literal(1),
  scale: ScalePolicy.default(SCALE_POLICY),
  machines: z.array(StoredMachine),
  commands: z.array(StoredCommand),
})

export type StoredMachines = z.infer<typeof StoredMachines>

export const MachineView = z.object({
  name: z.string(),
  power: z.string(),
  user: z.string().optional(),
  outlet: z.string().optional(),
  console: z.string().optional(),
  secret: z.string().optional(),
  /** The node that switches it. */
  via: z.string(),
  macs: z.array(z.string()),
  wake: z.boolean(),
  sleep: z.boolean(),
  watts: z.int().optional(),
  /** How long it took to come back when it was switched on last, in ms. */
  wakeMs: z.int().nullable(),
  image: z.string().nullable(),
  state: z.enum(['on', 'off', 'waking', 'broken', 'unknown']),
  /** The node that runs on it, where one was seen. */
  node: z.string().nullable(),
  /** Why it is broken, or what it waits for. */
  note: z.string(),
  by: z.string(),
  at: z.string(),
})
export type MachineView = z.infer<typeof MachineView>

export const ScaleOrder = ScaleRule.partial().extend({
  /** The rest is for these hours only. Null: there are no hours with a rule of their own any more. */
  hours: Hours.nullable().optional(),
  /** Of these machines; of all where it is left out. */
  machines: z.array(NodeName).min(1).max(NAMES_MAX).optional(),
  /** Whether they are switched by themselves from now on. */
  isOn: z.boolean().optional(),
})
export type ScaleOrder = z.infer<typeof ScaleOrder>

export const ScaleView = ScalePolicy.extend({
  machines: z.array(
    z.object({
      name: z.string(),
      state: MachineView.shape.state,
      /** Whether it is switched by itself. */
      wake: z.boolean(),
      sleep: z.boolean(),
      /** What is to be done with it, or would be. */
      action: z.enum(['on', 'off']).nullable(),
      why: z.string(),
    }),
  ),
  /** Those of `hours` that hold now. */
  holds: z.string().nullable(),
  /** Processors that jobs have now, and those that the waiting ones would take: a number for other autoscalers. */
  wantedCpus: z.int().min(0),
})
export type ScaleView = z.infer<typeof ScaleView>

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

/** Null: it starts from its own disk again. */
export const ProvisionOrder = z.object({ image: ImageName.nullable() })
export type ProvisionOrder = z.infer<typeof ProvisionOrder>
export const BootOrder = z.object({ entry: text(256) })
export type BootOrder = z.infer<typeof BootOrder>

export const PowerOrder = z.object({
  machines: z.array(NodeName).min(1).max(NAMES_MAX),
  action: PowerAction.exclude(['provision', 'boot']),
  /** Does not wait until the machine has no work, nor until its system has shut down. */
  force: z.boolean().default(false),
})
export type PowerOrder = z.infer<typeof PowerOrder>

const Consoles = z.array(z.object({ machine: NodeName, line: text(1024) })).max(MACHINES_MAX)

/** From the node beside machines: what it runs, and what has ended there. Repeated until it is answered. */
export const PowerReport = z.object({
  /** What passwords are sealed for. */
  key: z.base64().max(4 * Math.ceil(BOX_KEY_BYTES / 3)),
  /** Random at each start of the process: what another one began nobody has seen the end of. */
  boot: text(64),
  /** It is ending, and takes nothing new. */
  isLeaving: z.boolean(),
  running: z.array(text(64)).max(POWER_COMMANDS_MAX),
  ended: z
    .array(
      z.object({
        id: text(64),
        isDone: z.boolean(),
        /** The machine did not obey; else it was not even asked, for something is wrong with the order. */
        isBroken: z.boolean(),
        isOn: z.boolean().nullable(),
        note: text(1024),
      }),
    )
    .max(POWER_COMMANDS_MAX),
  /** Machines that were switched on, and why they will not come up. */
  consoles: Consoles.default([]),
})
export type PowerReport = z.infer<typeof PowerReport>

export const PowerTask = z.object({
  id: text(64),
  action: PowerAction.exclude(['cycle']),
  isForced: z.boolean(),
  /** Nobody knows how far an earlier try went. */
  isAgain: z.boolean(),
  machine: z.object({ name: NodeName, macs: z.array(Mac).max(MACS_MAX).default([]), ...reached }),
  start: z.object(startOf(EntryJson)).optional(),
  entry: text(256).optional(),
  /** dag-cbor of Released, sealed: its password, and the JOIN_TOKEN of a machine that is to join; left out without them. */
  sealed: z.base64().optional(),
})
export type PowerTask = z.infer<typeof PowerTask>

export const PowerWork = z.object({
  tasks: z.array(PowerTask).max(POWER_COMMANDS_MAX),
  /** When to ask again, where something is due then. */
  againMs: z.int().min(0).nullable(),
})
export type PowerWork = z.infer<typeof PowerWork>
