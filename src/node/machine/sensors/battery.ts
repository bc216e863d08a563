/** Detects whether the machine is running on battery power. */
import type { MachineFiles } from './machine-files.ts'

const SUPPLIES = 'sys/class/power_supply'

/** Returns false if there is no battery, and undefined if the kernel does not list power supplies. */
export function isOnBattery(files: MachineFiles): boolean | undefined {
  const names = files.list(SUPPLIES)
  if (names === undefined) return undefined
  let isDischarging = false
  for (const name of names) {
    const value = (of: string): string => (files.read(`${SUPPLIES}/${name}/${of}`) ?? '').trim()
    // Skip the batteries of peripherals such as mice.
    if (value('scope') === 'Device') continue
    if (value('type') === 'Battery') isDischarging ||= value('status') === 'Discharging'
    else if (value('online') === '1') return false
  }
  return isDischarging
}
