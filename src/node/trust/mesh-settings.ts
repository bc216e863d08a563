/**
 * The mesh-wide settings that are in force. They are part of the durable state, so a standby or a restored root has them
 * without any configuration. A single root's own settings replace them. With several roots a setting changes only when
 * all roots ask for one value, or when it is edited and reloaded on the leader; a fail-over changes nothing.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import { MeshError } from '../../base/errors.ts'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import type { TrustState } from '../../wire/trust/trust-state.ts'
import type { Config } from '../config/config.ts'
import {
  digestOfValue,
  MESH_WIDE_DEFAULTS,
  meshWideConfigOf,
  type MeshWideConfig,
  type SettingValues,
} from '../config/mesh-wide.ts'
import type { Document } from '../state/documents.ts'
import type { AuditLog } from './audit-log.ts'
import { requestedMeshSettings } from './own-settings.ts'
import type { Registrar } from './registrar.ts'
import { SerialQueue } from '../../io/async/serial-queue.ts'

/** The values that differ from their defaults, as JSON. */
const Stored = z.object({ v: z.literal(1), json: z.string() })
const Values = z.record(z.string(), z.unknown())

export interface RootSettings {
  readonly name: string
  /** Digests of the values that the root asks for; undefined until a root that was upgraded from 0.5 or earlier has started. */
  readonly settings?: Readonly<Record<string, string>> | undefined
}

interface SettingsDeps {
  readonly log: Logger
  readonly audit: Pick<AuditLog, 'add'>
  readonly document: Document
  readonly trustState: TrustState
  readonly registrar: Pick<Registrar, 'setPolicy' | 'certificateMs' | 'renewalGraceMs'>
  /** All roots, including this one; undefined without etcd. */
  readonly roots: (() => readonly RootSettings[]) | undefined
}

const differing = (a: SettingValues, b: SettingValues): string[] =>
  Object.keys({ ...a, ...b }).filter((name) => digestOfValue(a[name]) !== digestOfValue(b[name]))

const withoutDefaults = (values: SettingValues): SettingValues =>
  Object.fromEntries(
    Object.entries(values).filter(
      ([name, value]) => digestOfValue(value) !== digestOfValue(MESH_WIDE_DEFAULTS[name]),
    ),
  )

/**
 * Returns the settings in the signed policies. These override the stored document: roots up to 0.5 wrote only the policies,
 * and members supply newer ones after a restore.
 */
const signedIn = ({ policy, vmPolicy, supplyPolicy }: TrustState): SettingValues => ({
  ...(policy && {
    'trust.builders': policy.builders,
    'trust.agree': policy.agree,
    'trust.open-logs': policy.openLogs,
  }),
  ...(vmPolicy && { 'trust.vm-members': vmPolicy.members, 'trust.vm-tags': vmPolicy.tags }),
  ...(supplyPolicy && { 'trust.no-supply': supplyPolicy.noSupply }),
})

export class MeshSettings {
  readonly #deps: SettingsDeps
  readonly #data: string
  #stored: SettingValues | undefined
  #values: SettingValues
  #config: MeshWideConfig
  #own: SettingValues = {}
  #onChange: (config: MeshWideConfig) => Promise<void> = async () => undefined
  readonly #updates = new SerialQueue()
  #waitingCount = 0

  /** Loads the stored settings. Throws MESH0104, MESH0106 and MESH0109. */
  constructor(deps: SettingsDeps, data: string) {
    const stored = readPrivateObject(Stored, deps.document, {
      holds: 'the settings of the mesh',
      without: 'start the root with all of its settings then',
    })
    this.#deps = deps
    this.#data = data
    this.#stored = stored && Values.parse(JSON.parse(stored.json))
    this.#values = withoutDefaults({ ...this.#stored, ...signedIn(deps.trustState) })
    this.#config = this.#parse(this.#values)
  }

  /** The values that differ from their defaults. */
  get values(): SettingValues {
    return this.#values
  }
  get config(): MeshWideConfig {
    return this.#config
  }

  onChange(listener: (config: MeshWideConfig) => Promise<void>): void {
    this.#onChange = listener
  }

  async start(
    { meshWide }: Pick<Config, 'meshWide'>,
    { isRestored }: { readonly isRestored: boolean },
  ): Promise<void> {
    const { log, trustState, roots } = this.#deps
    const isFirst = this.#stored === undefined
    // On the first start after an upgrade, the existing signed policies count as settings that this root configured.
    const isUpgrade = isFirst && roots === undefined && !isRestored
    this.#own = await requestedMeshSettings(
      { data: this.#data, meshWide },
      isUpgrade ? Object.keys(this.#values) : [],
    )
    await this.update(
      isFirst ? Object.keys(this.#own).filter((name) => !(name in signedIn(trustState))) : [],
    )
    const inherited = Object.keys(this.#values).filter((name) => !(name in this.#own))
    if (inherited.length > 0)
      log.info({ settings: inherited }, 'settings of the mesh apply that this root was not given')
  }

  async reload({ meshWide }: Pick<Config, 'meshWide'>): Promise<void> {
    const before = this.#own
    this.#own = await requestedMeshSettings({ data: this.#data, meshWide })
    await this.update(differing(before, this.#own))
  }

  /** Applies settings that all roots now agree on, and retries a failed write. */
  async beat(): Promise<void> {
    if (this.#waitingCount === 0 && (this.#deps.roots !== undefined || !this.#isStored))
      await this.update()
  }

  /** Recomputes the effective settings. Those in `edited` apply without the other roots' agreement. */
  update(edited: readonly string[] = []): Promise<void> {
    const run = (): Promise<void> => this.#update(edited).finally(() => this.#waitingCount--)
    this.#waitingCount++
    return this.#updates.run(run)
  }

  get #isStored(): boolean {
    const stored = this.#stored ?? (this.#deps.roots === undefined ? {} : undefined)
    return stored !== undefined && differing(stored, this.#values).length === 0
  }

  async #update(edited: readonly string[]): Promise<void> {
    const { audit, trustState, document, registrar, roots } = this.#deps
    const taken = Object.entries(this.#own).filter(
      ([name, value]) =>
        edited.includes(name) ||
        (roots?.() ?? []).every(({ settings }) => settings?.[name] === digestOfValue(value)),
    )
    const values = withoutDefaults({
      ...this.#values,
      ...signedIn(trustState),
      ...Object.fromEntries(taken),
    })
    const changed = differing(this.#values, values)
    const isNewMesh = trustState.policy === undefined
    if (changed.length > 0) this.#config = this.#parse(values)
    this.#values = values
    registrar.certificateMs = this.#config.trust.certificateMs
    registrar.renewalGraceMs = this.#config.trust.renewalGraceMs
    await registrar.setPolicy(this.#config.trust.policy)
    const store = async (): Promise<void> => {
      await document.write(() => encodeObject(Stored, { v: 1, json: JSON.stringify(values) }))
      this.#stored = values
    }
    // Apply stricter settings even if they cannot be stored now.
    await Promise.all([
      this.#isStored || store(),
      changed.length > 0 && this.#onChange(this.#config),
      ...(isNewMesh ? [] : changed).map((to) => audit.add({ by: 'mesh', did: 'configure', to })),
    ])
  }

  #parse(values: SettingValues): MeshWideConfig {
    const config = meshWideConfigOf(values)
    if (config !== undefined) return config
    throw new MeshError(
      'MESH0106',
      `this version does not understand all settings of the mesh: ${Object.keys(values).join(', ')}`,
      {
        where: this.#deps.document.where,
        hints: ['upgrade this root'],
      },
    )
  }

  problems(): string[] {
    const all = { ...MESH_WIDE_DEFAULTS, ...this.#values }
    return (this.#deps.roots?.() ?? []).flatMap(({ name, settings = {} }) => {
      const others = Object.keys(settings).filter(
        (one) => settings[one] !== digestOfValue(all[one]),
      )
      return others.length === 0
        ? []
        : `the root ${name} sets ${others.join(', ')} differently from the mesh, which has no effect until all roots do; the values in force: mesh root ls`
    })
  }
}
