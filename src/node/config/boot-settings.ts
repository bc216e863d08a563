/** The `[boot]` configuration section: the network boot server. */
import { isIPv4 } from 'node:net'
import * as z from 'zod'
import { isLoopback, parseHostPort } from './config-values.ts'
import { Path, written } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

/** Default port of the network boot server. */
const BOOT_PORT = 7422

const isBootAddress = (text: string): boolean => {
  const { host = text } = parseHostPort(text) ?? {}
  return isIPv4(host) && host !== '0.0.0.0' && !isLoopback(host)
}

export const BootSettings = z.strictObject({
  listen: setting({
    flag: '--boot ADDRESS[:PORT]',
    env: 'MESH_BOOT',
    schema: written(
      isBootAddress,
      'an IPv4 address of this machine, such as "10.0.0.1"',
    ).optional(),
    help: 'serve network boot (PXE) on this address',
    meaning:
      'an IPv4 address of this machine: the node serves network boot there while a machine is [provisioned](power.md#bare-machines)',
  }),
  loaders: setting({
    flag: '--boot-loaders DIR',
    env: 'MESH_BOOT_LOADERS',
    schema: Path.default('/usr/lib/ipxe'),
    help: 'directory with iPXE, for network cards without it',
    toConfig: (loaders) => ({ loaders }),
  }),
})

export interface BootConfig extends FieldsOf<typeof BootSettings> {
  readonly address: string
  readonly port: number
}

export function bootConfigOf(settings: z.infer<typeof BootSettings>): BootConfig | undefined {
  const { listen } = settings
  if (listen === undefined) return undefined
  const { host = listen, port = BOOT_PORT } = parseHostPort(listen) ?? {}
  return { ...fieldsOf(BootSettings, settings), address: host, port }
}
