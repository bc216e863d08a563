/** Power driver for Redfish (DSP0266): finds the machine's system resource and invokes its reset action. */
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { lazyResource } from '../../base/lazy-resource.ts'
import type { PowerDriverDeps, PowerDriver, PowerTarget, PowerOperation } from './driver.ts'
import type { PowerAddress } from './power-address.ts'
import { redfishService } from './redfish-service.ts'

const SYSTEMS = '/redfish/v1/Systems'

const Link = z.object({ '@odata.id': z.string() })
const Systems = z.object({ Members: z.array(Link) })
const RESET = '#ComputerSystem.Reset'
const ResetType = z.string()
const System = z.object({
  PowerState: z.string().nullish(),
  Actions: z.object({
    [RESET]: z.object({
      target: z.string(),
      'ResetType@Redfish.AllowableValues': z.array(ResetType).optional(),
    }),
  }),
})

const FROM_NETWORK = {
  Boot: { BootSourceOverrideEnabled: 'Once', BootSourceOverrideTarget: 'Pxe' },
}
/** Redfish reset types for each operation. The first type that the machine supports is used. */
const RESETS: Readonly<Record<Exclude<PowerOperation, 'network'>, readonly string[]>> = {
  on: ['On', 'ForceOn'],
  off: ['ForceOff'],
  shutdown: ['GracefulShutdown'],
  interrupt: ['Nmi'],
}

export function redfishDriver(
  address: Extract<PowerAddress, { kind: 'redfish' }>,
  target: PowerTarget,
  deps: PowerDriverDeps,
): PowerDriver {
  const { origin } = new URL(address.url)
  const { outlet } = target
  const ask = redfishService(address, target, deps)
  const find = async (): Promise<string> => {
    const { Members: members } = await ask(Systems, SYSTEMS)
    const paths = members.map((member) => member['@odata.id'])
    const meant = outlet === undefined ? paths : paths.filter((path) => path.endsWith(`/${outlet}`))
    const [path] = meant
    if (path !== undefined && meant.length === 1) return path
    const names = paths.map((one) => one.split('/').findLast((word) => word !== ''))
    throw new MeshError('MESH0601', `${origin} has ${meant.length} machines that are meant`, {
      hints: [`name one: --outlet ${names.join(' or ')}`],
    })
  }
  const systemPath = lazyResource(find).get
  const system = async (): Promise<z.infer<typeof System>> => ask(System, await systemPath())
  return {
    verbs: ['on', 'off', 'shutdown', 'interrupt', 'network'],
    hasStatus: true,
    async isOn() {
      const { PowerState: state } = await system()
      if (state === 'On') return true
      return state === 'Off' ? false : undefined
    },
    async send(verb) {
      if (verb === 'network')
        return void (await ask(z.unknown(), await systemPath(), FROM_NETWORK, 'PATCH'))
      const { target: action, ...reset } = (await system()).Actions[RESET]
      const known = reset['ResetType@Redfish.AllowableValues']
      const type = RESETS[verb].find((one) => known === undefined || known.includes(one))
      if (type === undefined)
        throw new MeshError('MESH0604', `${origin} knows no ${verb}, but ${known?.join(', ')}`)
      await ask(z.unknown(), action, { ResetType: type })
    },
  }
}
