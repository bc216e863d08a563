/**
 * The configuration being built by `mesh-node init`: explicit values from flags, environment or answers, plus proposals
 * for the rest. Validation is left to the configuration schema.
 */
import * as z from 'zod'
import { parseSize } from '../../../../base/units.ts'
import { Role } from '../../../../wire/trust/roles.ts'
import type { CommandLine } from '../../../config/command-line.ts'
import type { ConfigIo, Env } from '../../../config/config-io.ts'
import { resolveConfig, type ResolvedConfig } from '../../../config/resolve-config.ts'
import { isLoopback, parseListenAddress } from '../../../config/config-values.ts'
import type { JobKindName } from '../job-kinds.ts'
import type { WizardAnswers, MeshChoice } from '../machine.ts'
import {
  isDerivationAdvice,
  type ProposedSetting,
  type SettingValue,
} from '../proposals/proposal.ts'
import { proposeSettings } from '../proposals/propose.ts'
import type { MeasuredMachine } from '../measure/take-measurements.ts'

export interface ConfigDraft {
  readonly findings: MeasuredMachine
  readonly jobs: JobKindName
  /** The mesh to take part in. If undefined, it is inferred from the explicit settings. */
  readonly place: MeshChoice | undefined
  /** Explicit values and their sources (such as "--cpus"), by setting name. */
  readonly said: ReadonlyMap<string, ExplicitSetting>
}

export interface ExplicitSetting {
  readonly value: SettingValue
  readonly how: string
}

/** Returns the draft with the settings in `more` added or overridden. */
export function withExplicitSettings(
  draft: ConfigDraft,
  how: string,
  more: Readonly<Record<string, SettingValue>>,
): ConfigDraft {
  const said = new Map(draft.said)
  for (const [setting, value] of Object.entries(more)) said.set(setting, { value, how })
  return { ...draft, said }
}

const Value: z.ZodType<SettingValue> = z.union([
  z.string(),
  z.number(),
  z.boolean(),
  z.array(z.string()),
])

/** Returns the settings given by flags and environment variables. Throws the first validation error. */
export function explicitSettingsOf(
  line: CommandLine,
  env: Env,
  io: ConfigIo,
): ReadonlyMap<string, ExplicitSetting> {
  const flags = new Map([...line.flags].filter(([flag]) => flag !== 'config'))
  const resolution = resolveConfig(
    { words: [], flags },
    { ...env, MESH_CONFIG: undefined },
    { ...io, readFile: () => undefined },
  )
  const [problem] = resolution.problems
  if (problem !== undefined) throw problem
  return new Map(
    resolution.settings
      .filter(({ source, toml }) => source !== 'default' && toml !== undefined)
      .map(({ section, key, toml = '', source }) => [
        `${section}.${key}`,
        // These TOML strings, numbers and lists are also valid JSON.
        { value: Value.parse(JSON.parse(toml)), how: `${source} says so` },
      ]),
  )
}

export function meshChoiceOf({ place, said }: ConfigDraft): MeshChoice {
  const parents = textsOf(said, 'node.parents')
  if (parents.length > 0) return { kind: 'join', parents }
  if (place !== undefined) return place
  const isOpen = textsOf(said, 'node.listen').some((text) => {
    const address = parseListenAddress(text)
    return address !== undefined && !isLoopback(address.host)
  })
  return isOpen ? { kind: 'new' } : { kind: 'alone' }
}

function textsOf(said: ConfigDraft['said'], setting: string): string[] {
  return [said.get(setting)?.value ?? []].flat().map(String)
}

/** Returns all proposals, including those that explicit settings override. */
export function proposedSettingsOf(draft: ConfigDraft): ProposedSetting[] {
  return proposeSettings(draft.findings.machine, draft.findings.measured, answersOf(draft))
}

function answersOf(draft: ConfigDraft): WizardAnswers {
  const { said, jobs } = draft
  const roles = z.array(Role).safeParse(said.get('node.roles')?.value)
  const policy = said.get('worker.policy')?.value
  const cpus = said.get('worker.cpus')?.value
  const memoryBytes = parseSize(String(said.get('worker.memory')?.value ?? ''))
  return {
    place: meshChoiceOf(draft),
    jobs,
    ...(roles.success ? { roles: roles.data } : {}),
    ...(typeof policy === 'string' ? { policy } : {}),
    ...(typeof cpus === 'number' ? { cpus } : {}),
    ...(memoryBytes === undefined ? {} : { memoryBytes }),
  }
}

/** Returns the values to write: the explicit settings, and proposals for the rest. */
export function settingsToWrite(draft: ConfigDraft): ProposedSetting[] {
  const proposals = proposedSettingsOf(draft).filter(
    (proposal) => !isDerivationAdvice(proposal) && !draft.said.has(proposal.setting),
  )
  const said = [...draft.said].map(([setting, { value, how }]) => ({ setting, value, reason: how }))
  return [...said, ...proposals]
}

export function isWorker(draft: ConfigDraft): boolean {
  const roles =
    draft.said.get('node.roles')?.value ??
    proposedSettingsOf(draft).find(({ setting }) => setting === 'node.roles')?.value
  return [roles ?? []].flat().includes('worker')
}

/** Resolves `toml` as the configuration file at `path`, ignoring flags and environment. */
export function resolveConfigText(toml: string, path: string, io: ConfigIo): ResolvedConfig {
  return resolveConfig(
    { words: [], flags: new Map([['config', [path]]]) },
    {},
    { ...io, readFile: (asked) => (asked === path ? toml : undefined) },
  )
}
