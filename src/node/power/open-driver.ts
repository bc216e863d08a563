/** Selects the power driver for a machine's power address. */
import type { PowerDriverDeps, PowerDriver, PowerTarget } from './driver.ts'
import { parsePowerAddress } from './power-address.ts'
import { fenceAgentDriver, ipmiDriver, scriptDriver, virshDriver } from './program-drivers.ts'
import { redfishDriver } from './redfish.ts'
import { wakeOnLan } from './wake-on-lan.ts'

/** Opens the driver for `power`. Throws MESH0002 for an invalid address. */
export function openDriver(power: string, target: PowerTarget, deps: PowerDriverDeps): PowerDriver {
  const address = parsePowerAddress(power)
  switch (address.kind) {
    case 'ipmi':
      return ipmiDriver(address, target, deps)
    case 'redfish':
      return redfishDriver(address, target, deps)
    case 'wol':
      return wakeOnLan(address)
    case 'virsh':
      return virshDriver(address, target, deps)
    case 'fence':
      return fenceAgentDriver(address, target, deps)
    case 'script':
      return scriptDriver(address, target, deps)
  }
}
