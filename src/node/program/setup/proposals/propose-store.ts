/** Proposes the store's quota and the disk space to keep free. */
import { formatSize } from '../../../../base/units.ts'
import type { Disk, SetupMachine } from '../machine.ts'
import { GIB, roundSize, type ProposedSetting } from './proposal.ts'

/** The store's default free space floor (see store/retention/space-plan.ts). */
const FLOOR_SHARE = 0.05
const FLOOR_BYTES = 10 * GIB
const FLOOR_SHARE_MAX = 0.25
/** Fraction of the disk to keep free on a workstation, where the user's own files grow too. */
const OWNER_FLOOR_SHARE = 0.1
const OWNER_FLOOR_BYTES = 20 * GIB

/** Fraction of the usable free space that is proposed as the store's quota on a shared disk. */
const SHARED_FRACTION = 0.8
const OWNER_FRACTION = 0.4

export const defaultFreeBytesOf = ({ totalBytes }: Disk): number =>
  Math.min(Math.max(totalBytes * FLOOR_SHARE, FLOOR_BYTES), totalBytes * FLOOR_SHARE_MAX)

export function proposeStore({ disk, ownerSigns }: SetupMachine): ProposedSetting[] {
  const hasOwner = ownerSigns.length > 0
  const usual = defaultFreeBytesOf(disk)
  const wanted = hasOwner
    ? Math.max(
        usual,
        Math.min(
          Math.max(disk.totalBytes * OWNER_FLOOR_SHARE, OWNER_FLOOR_BYTES),
          disk.totalBytes * FLOOR_SHARE_MAX,
        ),
      )
    : usual
  // If the space to keep free exceeded the current free space, the node would never accept a job.
  const floor = Math.min(wanted, disk.freeBytes / 2)
  const above = disk.freeBytes - floor
  const free = `${formatSize(disk.freeBytes)} of ${formatSize(disk.totalBytes)} are free`
  return [
    disk.isOwn && !hasOwner
      ? {
          setting: 'store.quota',
          value: 'none',
          reason: `${disk.directory} has a file system of its own: only the floor counts`,
        }
      : {
          setting: 'store.quota',
          value: roundSize(above * (hasOwner ? OWNER_FRACTION : SHARED_FRACTION)),
          reason: `${free}; ${hasOwner ? 'most of it is left for the workstation user' : 'the rest stays for what shares the disk'}`,
        },
    floor === usual
      ? {
          setting: 'store.free',
          value: 'auto',
          reason: `${formatSize(usual)} of this disk: below it the node takes no jobs`,
        }
      : {
          setting: 'store.free',
          value: roundSize(floor),
          reason:
            floor < wanted
              ? `${free}: with the usual ${formatSize(wanted)} the node would take no jobs`
              : "the workstation user's files also grow",
        },
  ]
}
