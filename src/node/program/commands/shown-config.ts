/** The output of `mesh-node config check` for a valid configuration. */
import type { Config } from '../../config/config.ts'
import { formatPolicyToml } from '../../config/policy-settings.ts'
import { tomlOf, type ResolvedConfig } from '../../config/resolve-config.ts'
import { HTTP_PORT } from '../../config/config-values.ts'

/** Returns the value of a setting that the node's membership decides, or undefined for any other. */
function joinedValueOf(
  { section, key, source }: ResolvedConfig['settings'][number],
  config: Config,
): unknown {
  const name = `${section}.${key}`
  // A member always uses the name in its certificate, even if another is configured.
  if (name === 'node.name') return config.name
  if (source !== 'default') return undefined
  return {
    'node.roles': config.roles,
    'node.parents': config.parents,
    'node.listen': config.listen,
    'store.mirrors': config.mirrors,
    'http.listen': config.isHttpForMembers === true ? `:${HTTP_PORT}` : undefined,
  }[name]
}

/** Formats the effective configuration as TOML, with each value's source. `config` includes membership values. */
export function formatEffectiveConfig({ settings, file }: ResolvedConfig, config: Config): string {
  const lines = [`# file: ${file ?? 'none'}`]
  let section = ''
  for (const setting of settings) {
    if (setting.section !== section) lines.push('', `[${setting.section}]`)
    section = setting.section
    const toml = tomlOf(joinedValueOf(setting, config)) ?? setting.toml
    const source = toml === setting.toml ? setting.source : 'the mesh that it has joined'
    const assignment =
      toml === undefined ? `# ${setting.key} is not set` : `${setting.key} = ${toml}`
    lines.push(`${assignment.padEnd(48)}  # ${source}`)
  }
  lines.push(...formatPolicyToml(config.policy))
  for (const { name, users, weight } of config.shares.groups)
    lines.push(
      '',
      '[[shares.group]]',
      `name = ${JSON.stringify(name)}`,
      `users = [${users.map((user) => JSON.stringify(user)).join(', ')}]`,
      `weight = ${weight}`,
    )
  if (config.allow === 'any') lines.push('', '# warning: every peer is admitted')
  return `${lines.join('\n')}\n`
}
