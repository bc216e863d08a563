/** Defaults that depend on the machine or on other settings: the data directory, node name and roles. */
import { join, resolve } from 'node:path'
import { SOCKET_FILE } from '../../wire/machines/node-file.ts'
import { ROLES, type Role } from '../../wire/trust/roles.ts'
import type { ConfigIo, Env } from './config-io.ts'
import { parseAbsolutePath } from './config-values.ts'
import type { Settings } from './settings.ts'

/** Settings with the machine-dependent defaults applied. `allow` may still be unset. */
export type SettingsWithDefaults = Settings & {
  readonly node: { readonly data: string; readonly name: string; readonly roles: readonly Role[] }
}

export function applyMachineDefaults(
  settings: Settings,
  env: Env,
  io: ConfigIo,
  options: { readonly dataBase: string },
): SettingsWithDefaults {
  const { node } = settings
  const sharedSocket = node['shared-socket'] ?? sharedSocketOfService(env)
  // A socket at another place keeps the group of its directory, and only root may choose any group.
  const isOfService =
    io.isRoot && sharedSocket !== undefined && sharedSocket === sharedSocketOfService(env)
  const group = node['socket-group'] ?? (isOfService ? env['MESH_SERVICE_GROUP'] : undefined)
  const roles: readonly Role[] =
    node.roles ?? (node.parents.length === 0 ? ['root', 'worker', 'store'] : ['worker', 'store'])
  return {
    ...settings,
    node: {
      ...node,
      data: resolve(options.dataBase, node.data ?? defaultData(env, io)),
      name: node.name ?? nameOfHost(io.hostname),
      roles: ROLES.filter((role) => roles.includes(role)),
      ...(sharedSocket === undefined ? {} : { 'shared-socket': sharedSocket }),
      ...(group === undefined ? {} : { 'socket-group': group }),
    },
  }
}

function defaultData(env: Env, io: ConfigIo): string {
  // systemd sets a colon-separated list if the unit has several state directories.
  const ofService = parseAbsolutePath(env['STATE_DIRECTORY']?.split(':')[0])
  if (ofService !== undefined) return ofService
  const dataHome = parseAbsolutePath(env['XDG_DATA_HOME'])
  if (dataHome !== undefined) return join(dataHome, 'mesh')
  return io.isRoot ? '/var/lib/mesh' : join(io.home, '.local/share/mesh')
}

/** Returns a socket path in the runtime directory, which systemd creates for the group that may use the node. */
function sharedSocketOfService(env: Env): string | undefined {
  const directory = parseAbsolutePath(env['RUNTIME_DIRECTORY']?.split(':')[0])
  return directory === undefined ? undefined : join(directory, SOCKET_FILE)
}

function nameOfHost(host: string): string {
  const clean = host.replaceAll(/[^A-Za-z0-9_.-]/g, '-').replace(/^[^A-Za-z0-9]+/, '')
  return clean === '' ? 'node' : clean.slice(0, 63)
}
