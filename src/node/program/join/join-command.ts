/** `mesh-node join`. */
import { dirname } from 'node:path'
import { EXIT } from '../../../base/errors.ts'
import { wordWrapText } from '../../../base/fold.ts'
import { decodeJoinToken } from '../../../wire/trust/join-token.ts'
import { shortId } from '../../../wire/trust/short-id.ts'
import { resolveConfig, type ResolvedConfig } from '../../config/resolve-config.ts'
import type { ProcessServices } from '../node-system.ts'
import { joinHelp, parseJoinArgs } from './join-args.ts'
import type { JoinResult } from './join-mesh.ts'
import { formatJoinResult, joinNode } from './join-node.ts'
import { configFromMembership, externalPortsOf } from '../../trust/member-config.ts'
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
  const { switches, line } = asked
  const read = (): ResolvedConfig => resolveConfig(line, system.env, system.io)
  const resolution = read()
  const { config, problems } = resolution
  if (config === undefined) throw problems[0] ?? new Error('the configuration was not resolved')
  const text = asked.token === '-' ? await askToken(system) : asked.token
  // Validate the token before stopping a running node.
  decodeJoinToken(text)
  const join = (): Promise<JoinResult> =>
    joinNode(text, config, system, {
      hasNewKey: switches.has('new-key'),
      isForced: switches.has('force'),
    })
  const service = switches.has('service') ? await import('../setup/install-service.ts') : undefined
  // Validate the flags for the systemd unit before the token is used up.
  const unit = service?.unitOptionsOf(line, system.io)
  const joined =
    service === undefined ? await join() : await service.withServiceStopped(system, join)
  const runs = switches.has('run') || service !== undefined
  if (switches.has('json')) system.out(`${JSON.stringify(joinedJson(joined))}\n`)
  else {
    const ports = externalPortsOf((await configFromMembership(resolution, config)) ?? config)
    const configFile = line.flags.get('config')?.at(-1)
    system.err(formatJoinResult(joined, config, { runs, configFile, ports }))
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
  if (service !== undefined && unit !== undefined) return await service.startService(system, unit)
  if (!switches.has('run')) return EXIT.ok
  const { runDaemon } = await import('../commands/run-daemon.ts')
  return runDaemon({ line, resolution, config, read }, system)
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
