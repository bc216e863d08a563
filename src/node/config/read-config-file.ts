/** Locates and reads the configuration file. */
import { join, resolve } from 'node:path'
import { hasCode, MeshError, messageOf } from '../../base/errors.ts'
import { expandHome } from '../../base/home-path.ts'
import type { CommandLine } from './command-line.ts'
import { ConfigFile } from './config-file.ts'
import type { ConfigIo, Env } from './config-io.ts'
import { parseAbsolutePath } from './config-values.ts'

/** Returns the candidate paths: the one from `--config` or MESH_CONFIG, the user's default and the system default. */
export function configFilePaths(
  flags: CommandLine['flags'],
  env: Env,
  io: ConfigIo,
): { readonly named: string | undefined; readonly ofUser: string; readonly ofMachine: string } {
  const configHome = parseAbsolutePath(env['XDG_CONFIG_HOME']) ?? join(io.home, '.config')
  return {
    named: flags.get('config')?.at(-1) ?? (env['MESH_CONFIG'] || undefined),
    ofUser: join(configHome, 'mesh/mesh.toml'),
    ofMachine: '/etc/mesh/mesh.toml',
  }
}

/** Reads the configuration file, or returns undefined if none was specified or found. Throws MESH0104 and MESH0201. */
export function readConfigFile(
  flags: CommandLine['flags'],
  env: Env,
  io: ConfigIo,
): ConfigFile | undefined {
  const { named, ofUser, ofMachine } = configFilePaths(flags, env, io)
  const paths =
    named === undefined ? [ofUser, ofMachine] : [resolve(io.cwd, expandHome(named, io.home))]
  for (const path of paths) {
    let text: string | undefined
    try {
      text = io.readFile(path)
    } catch (error) {
      if (error instanceof MeshError) throw error
      const message = `the configuration file cannot be read: ${messageOf(error)}`
      const hints = hasCode(error, 'EACCES')
        ? ['run this as the owner of the file, or name another one: --config FILE']
        : []
      throw new MeshError('MESH0104', message, { where: path, hints, cause: error })
    }
    if (text !== undefined) return new ConfigFile(path, text)
  }
  if (named === undefined) return undefined
  const source = flags.has('config') ? '--config' : 'MESH_CONFIG'
  throw new MeshError('MESH0104', `${source} ${JSON.stringify(named)}: there is no such file`, {
    where: paths.join(),
  })
}
