/** Selects the power driver for a machine's power address. */
import type { DriverDeps, PowerDriver, PowerTarget } from './driver.ts'
import { parsePower } from './power-address.ts'
import { fence, ipmi, script, virsh } from './program-drivers.ts'
import { redfish } from './redfish.ts'
import { wakeOnLan } from './wake-on-lan.ts'

/** Opens the driver for `power`. Throws MESH0002 for an invalid address. */
export function openDriver(power: string, target: PowerTarget, deps: DriverDeps): PowerDriver {
  const address = parsePower(power)
  switch (address.kind) {
    case 'ipmi':
      return ipmi(address, target, deps)
    case 'redfish':
      return redfish(address, target, deps)
    case 'wol':
      return wakeOnLan(address)
    case 'virsh':
      return virsh(address, target, deps)
    case 'fence':
      return fence(address, target, deps)
    case 'script':
      return script(address, target, deps)
  }
}
