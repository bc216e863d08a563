/**
 * `mesh-node guess-env`: probes this machine or a root directory, and shows what a node there would offer. It is
 * read-only, needs no daemon, and also works in a chroot or container.
 */
import { mkdtemp, realpath, stat } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join, resolve } from 'node:path'
import { EXIT, hasCode, MeshError, messageOf } from '../../../base/errors.ts'
import { openExecutor } from '../../../worker/executor/open-executor.ts'
import type { Executor } from '../../../worker/executor/executor.ts'
import { openHostEnvironment } from '../../../worker/host/host-environment.ts'
import { imageEnvironments } from '../../../worker/inputs/image-root.ts'
import { collectCustomFacts, NO_CUSTOM_FACTS } from '../../../worker/probe/custom-facts.ts'
import { probeMachine } from '../../../worker/probe/machine-facts.ts'
import { noImagesNotice, noSandboxNotice } from '../../../worker/probe/no-sandbox.ts'
import { offeredResourcesOf } from '../../../worker/probe/offered.ts'
import { probeRootfs, type RootfsFacts } from '../../../worker/probe/root-facts.ts'
import { removeTree } from '../../../files/threads/remove-job.ts'
import type { Config } from '../../config/config.ts'
import { wordWrapText } from '../../../base/word-wrap.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { machineOptions } from '../../machine/machine.ts'
import type { ProcessServices } from '../node-system.ts'
import { parseGuessEnvArgs } from './guess-flags.ts'
import type { MachineProbeReport } from './guess.ts'
import { guessEnvHelp } from './guess-help.ts'
import { probeVmSupport } from './guess-vms.ts'
import { formatMachineProbe, formatRootfsProbe } from './guess-view.ts'
import { machineProbeToml, rootfsProbeToml } from './guess-toml.ts'

export type GuessEnvDeps = Pick<ProcessServices, 'env' | 'io' | 'clock' | 'out' | 'columns' | 'err'>

/** Runs `guess-env` (`argv[0]`) and returns the exit code. Throws MESH0002 and configuration errors. */
export async function guessEnv(argv: readonly string[], system: GuessEnvDeps): Promise<number> {
  const { line, root, form } = parseGuessEnvArgs(argv)
  if (line.flags.has('help')) {
    system.out(wordWrapText(guessEnvHelp(), system.columns))
    return EXIT.ok
  }
  const { config, problems } = resolveConfig(line, system.env, system.io)
  if (config === undefined) throw problems[0] ?? new Error('the configuration was not resolved')
  const temporary = await mkdtemp(join(tmpdir(), 'mesh-guess-'))
  try {
    const told =
      root === undefined
        ? machineTold(await guess(config, temporary, system))
        : rootTold(await probeRootfs(await rootAt(resolve(system.io.cwd, root)), temporary))
    system.out(told[form]())
    return EXIT.ok
  } finally {
    await removeTree(temporary)
  }
}

type Told = Readonly<Record<'text' | 'json' | 'toml', () => string>>

const machineTold = (found: MachineProbeReport): Told => ({
  text: () => formatMachineProbe(found),
  toml: () => machineProbeToml(found),
  json: () =>
    `${JSON.stringify({ ...found.facts, custom: found.custom, offered: found.offered, vms: found.vms })}\n`,
})

const rootTold = (facts: RootfsFacts): Told => ({
  text: () => formatRootfsProbe(facts),
  toml: () => rootfsProbeToml(facts),
  json: () => `${JSON.stringify(facts)}\n`,
})

async function rootAt(path: string): Promise<string> {
  const wrong = (what: string): MeshError =>
    new MeshError('MESH0002', `--root ${JSON.stringify(path)}: ${what}`, {
      hints: ['the root directory of a system, as debootstrap makes one'],
    })
  try {
    const real = await realpath(path)
    if ((await stat(real)).isDirectory()) return real
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR', 'ELOOP')) throw wrong('there is no such directory')
    throw error
  }
  throw wrong('not a directory')
}

/** Probes the machine. Uses a temporary `directory`, since a daemon may be using the configured one. */
async function guess(
  config: Config,
  directory: string,
  system: GuessEnvDeps,
): Promise<MachineProbeReport> {
  let executor: Executor | undefined
  let problem = ''
  try {
    executor = await openExecutor({ clock: system.clock, log: SILENT }, { directory })
  } catch (error) {
    problem = `no process that builds could be started: ${messageOf(error)}`
  }
  try {
    const sandbox = executor?.sandbox ?? {
      method: 'none' as const,
      reasons: [problem],
      imageProblem: problem,
    }
    const { declared, factPaths } = machineOptions(config)
    const [facts, userland, custom] = await Promise.all([
      probeMachine({ data: config.data, directory, sandbox }),
      openHostEnvironment({ directory, sandbox }),
      executor === undefined
        ? NO_CUSTOM_FACTS
        : collectCustomFacts(executor, {
            paths: factPaths,
            directory: join(directory, 'facts'),
            signal: new AbortController().signal,
          }),
    ])
    const images = sandbox.imageProblem === undefined ? imageEnvironments(facts.systems) : []
    const onTrial = (guest: string): void => system.err(`trying a virtual machine of ${guest}\n`)
    const vms = await probeVmSupport(config.vm, { executor, directory, facts, onTrial })
    const offered = offeredResourcesOf({
      facts,
      declared,
      custom,
      environments: [...userland.environments, ...images],
      isSecure: executor?.cgroupSupport.isSecure ?? false,
      noWalls: noSandboxNotice(sandbox) ?? noImagesNotice(sandbox, config.data),
      vms: config.vm.isWanted ? vms : [],
    })
    const { kernelRoots } = config.vm
    return {
      facts,
      declared: { features: declared.features, factPaths, kernelRoots },
      custom,
      offered,
      vms,
    }
  } finally {
    await executor?.[Symbol.asyncDispose]()
  }
}

/** A no-op logger: problems are reported in the probe results. */
const SILENT = { info: () => undefined, warn: () => undefined }
