/**
 * Proposes a node's configuration from its machine, the measurements and the user's answers so far. A pure function.
 * Each proposal has a reason for the user; settings that the user has chosen are skipped.
 */
import { ROLES, type Role } from '../../../../wire/trust/roles.ts'
import type { WizardAnswers, SetupMachine, MachineMeasurements } from '../machine.ts'
import { GIB, type ProposedSetting } from './proposal.ts'
import { proposeConnection } from './propose-connection.ts'
import { defaultFreeBytesOf, proposeStore } from './propose-store.ts'
import { proposeWorker } from './propose-worker.ts'

/** Minimum disk space for the store role. With less, the store would evict blobs that it has just fetched. */
const STORE_BYTES_MIN = 10 * GIB

/** Returns the proposals in configuration file order, followed by the `needs.*` advice for derivations. */
export function proposeSettings(
  machine: SetupMachine,
  measured: MachineMeasurements | undefined,
  answers: WizardAnswers,
): ProposedSetting[] {
  const proposed = proposeRoles(machine, answers)
  const names: readonly string[] = answers.roles ?? [proposed.value].flat().map(String)
  const roles = ROLES.filter((role) => names.includes(role))
  return [
    ...(answers.roles === undefined ? [proposed] : []),
    ...proposeConnection(answers.place, roles),
    ...(roles.includes('worker') ? proposeWorker(machine, measured, answers) : []),
    ...proposeStore(machine),
  ].toSorted((a, b) => rank(a) - rank(b))
}

const SECTIONS = ['node', 'worker', 'worker.owner', 'store', 'http', 'needs']
const rank = ({ setting }: ProposedSetting): number =>
  SECTIONS.indexOf(setting.slice(0, setting.lastIndexOf('.')))

function proposeRoles(
  { disk, hasBattery }: SetupMachine,
  { place }: WizardAnswers,
): ProposedSetting {
  const roles = (wanted: readonly Role[], reason: string): ProposedSetting => ({
    setting: 'node.roles',
    value: ROLES.filter((role) => wanted.includes(role)),
    reason,
  })
  switch (place.kind) {
    case 'alone':
      return roles(
        ['root', 'worker', 'store'],
        'one machine has all roles: it schedules, builds and stores',
      )
    case 'new':
      return roles(
        ['root', 'worker', 'store'],
        'the first machine does all; take "store" away once two others have it',
      )
    case 'join':
      if (hasBattery)
        return roles(
          ['worker'],
          'a machine with a battery is often offline, and blobs that only it stores would be unavailable',
        )
      if (disk.freeBytes - defaultFreeBytesOf(disk) < STORE_BYTES_MIN)
        return roles(['worker'], 'its disk has too little space to store blobs for others')
      return roles(['worker', 'store'], 'it builds, and gives others what it built')
    case 'member':
      return roles(place.roles, 'this machine is a member of a mesh already, with these roles')
  }
}
