/** Proposes a worker's CPUs, memory, policy and isolation, and the resources that its typical job should request. */
import { formatSize, plural } from '../../../../base/units.ts'
import { JOB_KINDS } from '../job-kinds.ts'
import type { WizardAnswers, SetupMachine, MachineMeasurements } from '../machine.ts'
import { GIB, MIB, roundSize, type ProposedSetting } from './proposal.ts'

/** Fraction of memory reserved for the OS on a dedicated machine. */
const SYSTEM_SHARE = 0.06
const SYSTEM_BYTES_MIN = 256 * MIB
/** Fraction of memory reserved for a workstation's user. */
const OWNER_SHARE = 0.25
const OWNER_BYTES_MIN = 2 * GIB
/** Minimum fraction of memory for builds. */
const BUILDS_SHARE_MIN = 0.5

/** Measured speedup per CPU below which the CPU count is treated as overstated. Hyperthreads give about 0.6. */
const REAL_SHARE_MIN = 0.5
/** Background CPU load above which the machine counts as shared. */
const BUSY_SHARE = 0.25
/** Minimum background load, in CPUs, that is mentioned to the user. */
const BUSY_CPUS_SHOWN = 0.1

/** Fraction of a workstation's CPUs that builds may use while its user is active. */
const OWNER_CPUS_SHARE = 0.25

export function proposeWorker(
  machine: SetupMachine,
  measured: MachineMeasurements | undefined,
  answers: WizardAnswers,
): ProposedSetting[] {
  const policy = proposePolicy(machine, measured)
  const chosen = answers.policy ?? String(policy.value)
  // Propose the other settings even for a disabled worker, in case it is enabled later.
  const hasOwner = machine.ownerSigns.length > 0 || chosen === 'when-idle'
  const memory = proposeMemory(machine, hasOwner)
  const memoryBytes = answers.memoryBytes ?? memory.bytes
  const cpus = proposeCpus(machine, measured, { ...answers, memoryBytes })
  const count = answers.cpus ?? Number(cpus.value)
  return [
    ...(answers.cpus === undefined ? [cpus] : []),
    ...(answers.memoryBytes === undefined ? [memory.proposal] : []),
    proposeIsolation(machine),
    ...(answers.policy === undefined ? [policy] : []),
    ...(chosen === 'when-idle' ? [proposeOwnerCpus(machine)] : []),
    ...proposeNeeds(answers, { cpus: count, memoryBytes }),
  ]
}

function proposeMemory(
  { memoryBytes, memoryLimit }: SetupMachine,
  hasOwner: boolean,
): { readonly bytes: number; readonly proposal: ProposedSetting } {
  const wanted = hasOwner
    ? Math.max(OWNER_BYTES_MIN, memoryBytes * OWNER_SHARE)
    : Math.max(SYSTEM_BYTES_MIN, memoryBytes * SYSTEM_SHARE)
  const left = Math.min(wanted, memoryBytes * (1 - BUILDS_SHARE_MIN))
  const bytes = memoryBytes - left
  const limit = memoryLimit === undefined ? '' : ` (${memoryLimit})`
  return {
    bytes,
    proposal: {
      setting: 'worker.memory',
      value: roundSize(bytes),
      reason: `${formatSize(memoryBytes)}${limit}, of which ${formatSize(left)} stay for ${hasOwner ? 'the workstation user' : 'the system'}`,
    },
  }
}

function proposeCpus(
  { cpus, cpuLimit }: SetupMachine,
  measured: MachineMeasurements | undefined,
  answers: WizardAnswers & { readonly memoryBytes: number },
): ProposedSetting {
  const propose = (value: number, reason: string): ProposedSetting => ({
    setting: 'worker.cpus',
    value,
    reason,
  })
  const kind = JOB_KINDS[answers.jobs]
  const fed = Math.max(1, Math.floor(answers.memoryBytes / kind.memoryPerCpuBytes))
  const all = measured?.scaling.at(-1)
  // Ignore the scaling measurement if background load distorted it.
  const isFull = all !== undefined && all.threads >= cpus && !isBusy(cpus, measured)
  const real = isFull && all.times < cpus * REAL_SHARE_MIN ? Math.ceil(all.times) : cpus
  if (fed < real)
    return propose(
      fed,
      `of ${plural(cpus, 'CPU')}: with ${formatSize(kind.memoryPerCpuBytes)} each, ${formatSize(answers.memoryBytes)} is not enough for more (${kind.why})`,
    )
  if (real < cpus)
    return propose(
      real,
      `of ${plural(cpus, 'CPU')}, for together they did the work of only ${formatSpeedup(all?.times ?? real)}: a quota or neighbours take the rest`,
    )
  const limit = cpuLimit === undefined ? '' : `, ${cpuLimit}`
  const together =
    !isFull || cpus === 1 ? '' : `; together they do the work of ${formatSpeedup(all.times)}`
  return propose(cpus, `all that there ${cpus === 1 ? 'is' : 'are'}${limit}${together}`)
}

const isBusy = (cpus: number, measured: MachineMeasurements | undefined): boolean =>
  (measured?.busyCpus ?? 0) > cpus * BUSY_SHARE

export const formatSpeedup = (count: number): string => String(Math.round(count * 10) / 10)

function proposeIsolation({ walls: { method, reasons } }: SetupMachine): ProposedSetting {
  return {
    setting: 'worker.isolation',
    value: 'auto',
    reason:
      method === 'none'
        ? `only non-hermetic builds (sealed = false) without a sandbox: ${reasons.at(-1) ?? 'no sandbox works'}`
        : `hermetic builds work here, with ${method}`,
  }
}

function proposePolicy(
  { cpus, ownerSigns, cpuLimit }: SetupMachine,
  measured: MachineMeasurements | undefined,
): ProposedSetting {
  const propose = (value: string, reason: string): ProposedSetting => ({
    setting: 'worker.policy',
    value,
    reason,
  })
  const [sign] = ownerSigns
  if (sign !== undefined) return propose('when-idle', `somebody works here: ${sign}`)
  const busy = measured?.busyCpus ?? 0
  if (isBusy(cpus, measured))
    return propose(
      'proportional',
      `others used ${formatSpeedup(busy)} of ${plural(cpus, 'CPU')} before builds began`,
    )
  const others =
    busy < BUSY_CPUS_SHOWN
      ? 'nothing else runs here'
      : `others use little, ${formatSpeedup(busy)} of ${plural(cpus, 'CPU')}`
  return propose(
    'dedicated',
    cpuLimit === undefined
      ? `no desktop, no battery, and ${others}`
      : 'its share of the machine is limited already',
  )
}

function proposeOwnerCpus({ cpus }: SetupMachine): ProposedSetting {
  const value = Math.floor(cpus * OWNER_CPUS_SHARE)
  return {
    setting: 'worker.owner.cpus',
    value,
    reason:
      value === 0
        ? 'nothing is built while the workstation is in use: there is no CPU to spare'
        : 'for builds while the workstation is in use, so that none is paused',
  }
}

/** Proposes the resources that derivations of this job kind should request to use the machine well. */
function proposeNeeds(
  { jobs }: WizardAnswers,
  room: { readonly cpus: number; readonly memoryBytes: number },
): ProposedSetting[] {
  const kind = JOB_KINDS[jobs]
  const cpus = Math.min(kind.cpusPerJob, room.cpus)
  const memory = Math.min(cpus * kind.memoryPerCpuBytes, room.memoryBytes)
  const atOnce = Math.max(
    1,
    Math.min(Math.floor(room.cpus / cpus), Math.floor(room.memoryBytes / memory)),
  )
  return [
    {
      setting: 'needs.cpus',
      value: cpus,
      reason: `as max: ${plural(atOnce, 'such job')} at once here; more make one job of this kind hardly faster`,
    },
    {
      setting: 'needs.memory',
      value: roundSize(memory),
      reason: `until real usage is measured: ${kind.why}`,
    },
  ]
}
