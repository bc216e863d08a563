/** The `mesh-node` subcommands, in help order. Code that only one subcommand needs is loaded lazily. */
import { EXIT } from '../../../base/errors.ts'
import type { Random } from '../../../base/random.ts'
import { makeDirectories } from '../../../io/fs/make-directories.ts'
import { configSchema } from '../../config/settings.ts'
import { requestReload } from '../../process/request-reload.ts'
import { openIdentity } from '../../process/identity.ts'
import type { SetupCommand } from '../setup/setup-flags.ts'
import { AUTHORITY_COMMANDS } from './authority.ts'
import type { NodeCommand, CustomFlagsCommand } from './node-command.ts'
import { runDaemon } from './run-daemon.ts'
import { formatEffectiveConfig } from './shown-config.ts'

export const COMMANDS: readonly NodeCommand[] = [
  {
    name: 'run',
    help: 'run the node (the default command)',
    reads: 'the configuration',
    run: runDaemon,
  },
  {
    name: 'join',
    help: 'join the mesh that a token is for (mesh token create)',
    reads: 'its own line',
    async run(argv, system) {
      const { joinCommand } = await import('../join/join-command.ts')
      return joinCommand(argv, system)
    },
  },
  {
    name: 'standalone',
    help: 'run the private node that mesh --standalone starts',
    reads: 'its own line',
    async run(argv, system) {
      const { standalone } = await import('./standalone.ts')
      return standalone(argv, system)
    },
  },
  ...AUTHORITY_COMMANDS,
  {
    name: 'restore',
    help: 'make a root from a file of mesh backup',
    reads: 'its own line',
    async run(argv, system) {
      const { restore } = await import('./restore.ts')
      return restore(argv, system)
    },
  },
  {
    name: 'leave-etcd',
    help: 'move the state of the roots from etcd to this one',
    reads: 'the configuration',
    async run({ config }, { clock, random, createLogger, err }) {
      const { leaveEtcd } = await import('../../roots/leave-etcd.ts')
      const log = await createLogger({ ...config.log, level: 'error' })
      const name = await leaveEtcd({ clock, random, log }, config)
      err(
        `the state is in ${config.data} now, and no longer in etcd\nnext: start this root without --etcd, as --name ${name}; delete the data directories of the others\n  for a service: mesh-node install-service --unset joined,etcd --name ${name}\n`,
      )
      return EXIT.ok
    },
  },
  {
    name: 'id',
    help: 'the peer id of this node',
    reads: 'the configuration',
    async run({ config }, { random, out }) {
      out(`${await peerIdOf(config.data, random)}\n`)
      return EXIT.ok
    },
  },
  {
    name: 'reload',
    help: 'make the running node reload its configuration (SIGHUP)',
    reads: 'the configuration',
    async run({ config }, { clock, out }) {
      out(await requestReload(clock, config.data))
      return EXIT.ok
    },
  },
  {
    name: 'guess-env',
    help: 'what this machine offers to builds, and why',
    reads: 'its own line',
    async run(argv, system) {
      const { guessEnv } = await import('../guess/guess-env.ts')
      return guessEnv(argv, system)
    },
  },
  {
    name: 'config check',
    help: 'all settings and their sources, or what is wrong with them',
    reads: 'the configuration',
    async run({ resolution, config }, { out }) {
      const { configFromMembership } = await import('../../trust/member-config.ts')
      out(
        formatEffectiveConfig(
          resolution,
          (await configFromMembership(resolution, config)) ?? config,
        ),
      )
      return EXIT.ok
    },
  },
  {
    name: 'config schema',
    help: 'the JSON schema of the configuration file',
    reads: 'nothing',
    run({ out }) {
      out(`${JSON.stringify(configSchema(), null, 2)}\n`)
      return EXIT.ok
    },
  },
  setup('calibrate', 'measure this machine, and propose a configuration'),
  setup('init', 'write a configuration, with proposals'),
  setup('install-service', 'have systemd start the node now and at each boot'),
  setup('uninstall', 'stop the service, and remove its files'),
]

function setup(name: SetupCommand, help: string): CustomFlagsCommand {
  return {
    name,
    help,
    reads: 'its own line',
    async run(argv, system) {
      const { runSetup } = await import('../setup/setup.ts')
      return runSetup(name, argv, system)
    },
  }
}

/** Returns the node's peer ID, creating its key if necessary. */
async function peerIdOf(data: string, random: Random): Promise<string> {
  await makeDirectories(data, 0o700)
  return (await openIdentity({ random }, { directory: data })).peerId
}
