/**
 * Finds the supplementary group that a build needs for a device: Debian's /dev/kvm is 0660. Builds of a node that runs
 * as root have no other groups.
 */
import { constants, statSync } from 'node:fs'

const BY_GROUP = constants.S_IRGRP | constants.S_IWGRP
const BY_OTHERS = constants.S_IROTH | constants.S_IWOTH

/** Returns the group of the first device that only its group may open. Never returns root's group. */
export function findDeviceGroup(devices: readonly string[] = []): number | undefined {
  for (const device of devices) {
    const { mode = 0, gid = 0 } = statSync(device, { throwIfNoEntry: false }) ?? {}
    if (gid !== 0 && (mode & BY_GROUP) === BY_GROUP && (mode & BY_OTHERS) !== BY_OTHERS) return gid
  }
  return undefined
}

/** Returns the setpriv(1) option that grants access to `devices`. */
export function setprivGroupsOption(devices: readonly string[] | undefined): string {
  const group = findDeviceGroup(devices)
  return group === undefined ? '--clear-groups' : `--groups=${group}`
}
