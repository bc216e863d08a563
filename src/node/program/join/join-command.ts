/** `mesh-node join`. */
import { dirname } from 'node:path'
import { EXIT, MeshError } from '../../../base/errors.ts'
import { wordWrapText } from '../../../base/word-wrap.ts'
import { decodeJoinToken } from '../../../wire/trust/join-token.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import { resolveConfig, type ResolvedConfig } from '../../config/resolve-config.ts'
import type { LoadedConfig } from '../commands/node-command.ts'
import type { ProcessServices } from '../node-system.ts'
import { joinHelp, parseJoinArgs, type JoinArgs } from './join-args.ts'
import type { JoinResult } from './join-mesh.ts'
import { formatJoinResult, joinNode, startFlagsOf } from './join-node.ts'
import { configFromMembership, externalPortsOf } from '../../trust/member-config.ts'
import type { Config } from '../../config/config.ts'
import { forgetJoinFlags, readJoinFlags, writeJoinFlags } from '../../trust/join-flags.ts'
import type { ServicePlan } from '../setup/service-plan.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'

const TOKEN_BYTES_MAX = 4096

/** Runs `mesh-node join` and returns the exit code. `argv[0]` is the subcommand's name. */
export async function joinCommand(
  argv: readonly string[],
  system: ProcessServices,
): Promise<number> {
  const asked = parseJoinArgs(argv)
  if (asked === undefined) {
    system.out(wordWrapText(joinHelp(), system.columns))
    return EXIT.ok
  }
  const { switches } = asked
  const service = switches.has('service') ? await import('../setup/install-service.ts') : undefined
  // The parents of another mesh would refuse this node.
  const unset = new Set([...asked.unset, ...(switches.has('force') ? ['parent'] : [])])
  // The flags for the systemd unit are validated before the token is used up.
  const planned = await planJoin({ ...asked, unset }, system)
  const text = asked.token === '-' ? await askToken(system) : asked.token
  // Validate the token before stopping a running node.
  decodeJoinToken(text)
  const join = (): Promise<JoinResult> =>
    joinNode(text, planned.config, system, {
      hasNewKey: switches.has('new-key'),
      isForced: switches.has('force'),
    })
  const joined =
    service === undefined ? await join() : await service.withServiceStopped(system, join)
  // The service would not start with a role of its former certificate.
  const { roles } = joined.certificate
  if (planned.config.roles.some((role) => !roles.includes(role))) unset.add('role')
  const { plan, line, read, resolution, config } =
    service !== undefined && unset.has('role')
      ? await planJoin({ ...asked, unset }, system)
      : planned
  const remembered = await rememberFlags(config, { ...asked, unset, isInUnit: plan !== undefined })
  const runs = switches.has('run') || service !== undefined
  const configFile = line.flags.get('config')?.at(-1)
  if (switches.has('json')) system.out(`${JSON.stringify(joinedJson(joined))}\n`)
  else {
    const ports = externalPortsOf((await configFromMembership(resolution, config)) ?? config)
    system.err(formatJoinResult(joined, config, { runs, configFile, ports }))
    for (const change of remembered) system.err(`  the node ${change}\n`)
    const file = system.env['MESH_FILE']
    if (
      file !== undefined &&
      service === undefined &&
      !system.env['PATH']?.split(':').includes(dirname(file))
    )
      system.err(
        `  only --service installs mesh; run its commands as: sh ${quoteIfNeeded(file)} status\n`,
      )
  }
  if (service !== undefined && plan !== undefined)
    return await service.startService(
      system,
      { ...plan.options, isJoined: !unset.has('joined') },
      async () => plan.report,
    )
  if (!switches.has('run')) return EXIT.ok
  const { runDaemon } = await import('../commands/run-daemon.ts')
  try {
    return await runDaemon({ line, resolution, config, read }, system)
  } catch (error) {
    system.err(
      `the node has joined, so it starts without a token: mesh-node ${startFlagsOf(config.data, configFile)}\n`,
    )
    throw error
  }
}

interface JoinPlan extends LoadedConfig {
  /** Undefined without `--service`. */
  readonly plan: ServicePlan | undefined
}

async function planJoin(asked: JoinArgs, system: ProcessServices): Promise<JoinPlan> {
  const plan = asked.switches.has('service') ? await planJoinedService(asked, system) : undefined
  const line = plan?.line ?? asked.line
  const env = { ...plan?.installed.env, ...system.env }
  const read = (): ResolvedConfig => resolveConfig(line, env, system.io)
  const resolution = read()
  const { config, problems } = resolution
  if (config === undefined) throw problems[0] ?? new Error('the configuration was not resolved')
  if (plan !== undefined && !isDataOf(plan, config)) throw otherDataError(plan, config)
  return { plan, line, read, resolution, config }
}

/** The service does not get the caller's variables, so a data directory that they choose becomes a flag. */
async function planJoinedService(
  { line, unset }: JoinArgs,
  { io, env }: ProcessServices,
): Promise<ServicePlan> {
  const { planService } = await import('../setup/service-plan.ts')
  const plan = await planService({ io, env }, line, unset)
  const data = resolveConfig(plan.line, { ...plan.installed.env, ...env }, io).config?.data
  if (data === undefined || data === plan.options.data || plan.line.flags.has('data')) return plan
  return planService(
    { io, env },
    { ...line, flags: new Map([...line.flags, ['data', [data]]]) },
    unset,
  )
}

/** The plan cannot tell a path with `%` or `$` from a specifier, but `join` takes its own flag as it is. */
const isDataOf = ({ options, installed }: ServicePlan, { data }: Config): boolean =>
  options.data === data ||
  (installed.override === undefined && options.flags?.includes(`--data=${data}`) === true)

function otherDataError({ installed: { override } }: ServicePlan, { data }: Config): MeshError {
  return new MeshError('MESH0604', `the service may have another data directory than ${data}`, {
    hints: [
      override === undefined
        ? 'name it: --data DIR'
        : `its command is in ${override}: change that, or join without --service and restart it`,
    ],
  })
}

/** Returns what has changed. A flag that goes into a unit replaces the remembered one. */
async function rememberFlags(
  { data, parents, mirrors }: Config,
  { line, unset, isInUnit }: JoinArgs & { readonly isInUnit: boolean },
): Promise<string[]> {
  const given = Object.entries({ parent: parents, mirror: mirrors }).filter(([name]) =>
    line.flags.has(name),
  )
  const replaced = isInUnit ? given.map(([name]) => name) : []
  const forgotten = await forgetJoinFlags(data, new Set([...unset, ...replaced]))
  const added = isInUnit ? [] : given
  if (added.length > 0)
    await writeJoinFlags(data, { ...readJoinFlags(data), ...Object.fromEntries(added) })
  return [
    ...forgotten.filter((flag) => !line.flags.has(flag.slice(2))).map((flag) => `forgets ${flag}`),
    ...Object.keys(readJoinFlags(data)).map((name) => `remembers --${name}`),
  ]
}

/** Reads the token from stdin, prompting for it on a terminal. */
async function askToken({ openTerminal, readInput }: ProcessServices): Promise<string> {
  using terminal = openTerminal?.()
  if (terminal === undefined) return await readInput(TOKEN_BYTES_MAX)
  return (await terminal.ask('The token that "mesh token create" printed: ')) ?? ''
}

function joinedJson({ certificate, root, address }: JoinResult): unknown {
  const { mesh, name, roles, tags, holder, notAfterWallMs } = certificate
  return {
    v: 1,
    mesh: shortId(mesh),
    root,
    address,
    name,
    peerId: holder,
    roles,
    tags,
    expiresAt: new Date(notAfterWallMs).toISOString(),
  }
}
