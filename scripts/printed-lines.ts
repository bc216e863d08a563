/** Sets up hosts as users do: the root by the README's command, the others by the line that `mesh token create` prints. */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import type { Cluster, Daemon, DaemonOptions } from './cluster.ts'

/** `within` must enter a network namespace of the host's own, since the lines use the default ports. */
export type HostOptions = Omit<DaemonOptions, 'command' | 'listen'> &
  Required<Pick<DaemonOptions, 'within'>>

const README = join(import.meta.dirname, '../README.md')

export function startRoot(cluster: Cluster, options: HostOptions): Promise<Daemon> {
  const [, flags] = /mesh-node (--listen [^`#\n]+)/.exec(readFileSync(README, 'utf8')) ?? []
  if (flags === undefined) throw new Error('the README does not say how to start a root')
  return cluster.start({
    ...options,
    command: [...flags.trim().split(' '), '--name', options.name],
  })
}

/** Joins with a token for `role`, by default that of a build machine. A host that has joined before just starts again. */
export async function joinHost(
  cluster: Cluster,
  root: Daemon,
  { role, ...options }: HostOptions,
  tokenFlags: readonly string[] = [],
): Promise<Daemon> {
  if (existsSync(join(cluster.directory, options.name, 'identity/membership')))
    return await cluster.start({ ...options, command: [] })
  const { stdout, stderr } = await cluster.mesh(root, [
    'token',
    'create',
    ...(role === undefined ? [] : ['--role', role]),
    ...tokenFlags,
  ])
  const [, token, words] = /^ +echo (\S+) \| mesh-node (.+)$/m.exec(stdout) ?? []
  if (token === undefined || words === undefined)
    throw new Error(`no line to join with was printed:\n${stdout}${stderr}`)
  return await cluster.start({
    ...options,
    command: [...words.split(' '), token, '--name', options.name],
  })
}
