/**
 * `mesh-node init`: measures the machine, asks questions and shows the annotated configuration. It writes only that one
 * file, atomically, at the end.
 */
import { constants } from 'node:os'
import { EXIT, MeshError } from '../../../../base/errors.ts'
import { resolveConfig } from '../../../config/resolve-config.ts'
import { verifyCertificateSignature } from '../../../../wire/trust/certificate.ts'
import { identityDirectory } from '../../../process/identity.ts'
import { readMembership } from '../../../trust/membership-file.ts'
import { systemdUnitFor } from '../install-service.ts'
import { measureWithProgress } from '../progress.ts'
import type { SetupArgs } from '../setup-flags.ts'
import type { SetupProcessServices } from '../setup-system.ts'
import {
  findConfigTarget,
  configExistsError,
  writeConfig,
  type ConfigTarget,
} from './config-target.ts'
import { runWizard } from './run-wizard.ts'
import {
  settingsToWrite,
  meshChoiceOf,
  proposedSettingsOf,
  resolveConfigText,
  explicitSettingsOf,
  type ConfigDraft,
} from './draft.ts'
import { equivalentCommand } from './equivalent-command.ts'
import { nextSteps } from './next-steps.ts'
import { settingsToml } from './settings-toml.ts'
import { initResultJson, initResultText } from './result-view.ts'

const TITLE =
  'Written by "mesh-node init". Every line is optional; "mesh-node config check" shows the rest.'

/** Exit code of a process interrupted by SIGINT. */
const INTERRUPTED = 128 + constants.signals.SIGINT

interface Stage {
  readonly setup: SetupArgs
  readonly system: SetupProcessServices
  readonly place: ConfigTarget
}

/** Runs the command and returns its exit code. Rejects if `signal` aborts. */
export async function init(
  setup: SetupArgs,
  system: SetupProcessServices,
  signal: AbortSignal,
): Promise<number> {
  const { line, switches } = setup
  const said = explicitSettingsOf(line, system.env, system.io)
  const place = await findConfigTarget(line, system.env, system.io)
  const stage = { setup, system, place }
  // Checked before the measurements, which take half a minute.
  if (switches.has('yes') && place.isTaken && !switches.has('force'))
    throw configExistsError(place.path)
  if (!switches.has('yes') && !isAtTerminal(system)) throw noTerminal()
  const data = dataOf(said, system)
  const membership = await readMembership(identityDirectory(data))
  const findings = await measureWithProgress(system, {
    directory: data,
    machineRoot: String(said.get('worker.machine-root')?.value ?? '/'),
    signal,
  })
  const draft: ConfigDraft = {
    findings,
    jobs: setup.jobs ?? 'mixed',
    place: membership && {
      kind: 'member',
      roles: verifyCertificateSignature(membership.certificate).roles,
    },
    said,
  }
  if (!switches.has('yes')) return ask(draft, stage, signal)
  return write(draft, stage, { isReplacing: place.isTaken, isWithUnit: switches.has('unit') })
}

/** Checks for a terminal without keeping it open, since an open terminal stops ^C from raising SIGINT. */
function isAtTerminal({ openTerminal }: SetupProcessServices): boolean {
  using terminal = openTerminal?.()
  return terminal !== undefined
}

const noTerminal = (): MeshError =>
  new MeshError('MESH0002', 'init asks questions, and there is no terminal to ask at', {
    hints: [
      'take all proposals: mesh-node init --yes',
      'with answers of yours: --parent or --listen, --role, --for, --policy, --cpus, --quota, --data, --unit',
      'see the proposals first: mesh-node calibrate',
    ],
  })

/** Returns the explicitly set data directory, or else the default. */
function dataOf(said: ConfigDraft['said'], { env, io }: SetupProcessServices): string {
  const told = said.get('node.data')?.value
  if (typeof told === 'string') return told
  const others = Object.entries(env).filter(([name]) => !name.startsWith('MESH_'))
  const { config } = resolveConfig({ words: [], flags: new Map() }, Object.fromEntries(others), {
    ...io,
    readFile: () => undefined,
  })
  if (config === undefined) throw new Error('the defaults are no configuration')
  return config.data
}

async function ask(first: ConfigDraft, stage: Stage, signal: AbortSignal): Promise<number> {
  const { setup, system, place } = stage
  const decision = await talk(first, stage, signal)
  signal.throwIfAborted()
  switch (decision.kind) {
    case 'ended':
      system.err('\nended: nothing was written\n')
      return INTERRUPTED
    case 'declined':
      system.err('nothing was written\n')
      return EXIT.cancelled
    case 'write':
      return write(decision.draft, stage, {
        isReplacing: place.isTaken,
        isWithUnit: decision.isWithUnit || setup.switches.has('unit'),
      })
  }
}

async function talk(first: ConfigDraft, { setup, system, place }: Stage, signal: AbortSignal) {
  using terminal = system.openTerminal?.()
  if (terminal === undefined) throw noTerminal()
  signal.addEventListener('abort', () => terminal.interrupt(), { once: true })
  return await runWizard({ terminal, io: system.io }, first, {
    place,
    isKindSet: setup.jobs !== undefined,
    tomlOf: (draft) => tomlOf(draft, place, system),
  })
}

/** Renders the draft as TOML. Throws if the daemon would reject it. */
function tomlOf(draft: ConfigDraft, { path }: ConfigTarget, { io }: SetupProcessServices): string {
  const toml = settingsToml(settingsToWrite(draft), TITLE)
  const [problem] = resolveConfigText(toml, path, io).problems
  if (problem !== undefined) throw problem
  return toml
}

async function write(
  draft: ConfigDraft,
  { setup, system, place }: Stage,
  { isReplacing, isWithUnit }: { readonly isReplacing: boolean; readonly isWithUnit: boolean },
): Promise<number> {
  const { path } = place
  const toml = tomlOf(draft, place, system)
  await writeConfig(path, toml, { isReplacing })
  const config = place.isUsual ? undefined : path
  const { settings } = resolveConfigText(toml, path, system.io)
  const flagOf = new Map(settings.map(({ section, key, flag }) => [`${section}.${key}`, flag]))
  const data = draft.said.get('node.data')?.value
  const written = {
    path,
    toml,
    command: equivalentCommand(draft, { flagOf, config }),
    proposals: proposedSettingsOf(draft),
    next: nextSteps(meshChoiceOf(draft), {
      config,
      data: typeof data === 'string' ? data : undefined,
      isWithUnit,
    }),
    unit: isWithUnit ? systemdUnitFor(system, { config }) : undefined,
  }
  system.out(
    setup.switches.has('json')
      ? initResultJson(written)
      : initResultText(written, { isTomlShown: setup.switches.has('yes') }),
  )
  return EXIT.ok
}
