/** The settings that belong to a mesh rather than to one root: `[trust]`, `[registries]` and `[audit]`. */
import { sha256 } from '../../wire/core/digest.ts'
import { AuditSettings } from './audit-settings.ts'
import { registryConfigOf, type RegistryConfig } from './registry-settings.ts'
import { fieldsOf, type FieldsOf } from './setting.ts'
import { Settings } from './settings.ts'
import { trustConfigOf, type TrustConfig } from './trust-settings.ts'

const SECTIONS = ['trust', 'registries', 'audit'] as const
const MeshWide = Settings.pick({ trust: true, registries: true, audit: true })

/** Raw setting values, keyed by names such as `trust.agree`. */
export type SettingValues = Readonly<Record<string, unknown>>

export interface MeshWideConfig extends FieldsOf<typeof AuditSettings> {
  readonly trust: TrustConfig
  readonly registries: RegistryConfig
}

export const meshWideValuesOf = (
  settings: Pick<Settings, (typeof SECTIONS)[number]>,
  isWanted: (section: string, key: string) => boolean = () => true,
): SettingValues =>
  Object.fromEntries(
    SECTIONS.flatMap((section) =>
      Object.entries(settings[section])
        .filter(([key]) => isWanted(section, key))
        .map(([key, value]) => [`${section}.${key}`, value]),
    ),
  )

export const MESH_WIDE_DEFAULTS = meshWideValuesOf(MeshWide.parse({}, { jitless: true }))

/** Parses mesh-wide settings. Returns undefined if this version does not recognize a name or value. */
export function meshWideConfigOf(values: SettingValues): MeshWideConfig | undefined {
  const tables: Record<string, SettingValues> = {}
  for (const [name, value] of Object.entries(values)) {
    const [section = '', key = ''] = name.split('.')
    tables[section] = { ...tables[section], [key]: value }
  }
  const { data } = MeshWide.safeParse(tables, { jitless: true })
  return (
    data && {
      trust: trustConfigOf(data.trust),
      registries: registryConfigOf(data.registries),
      ...fieldsOf(AuditSettings, data.audit),
    }
  )
}

/** Returns a short hash of a setting's value. Lists of strings are treated as sets. */
export function digestOfValue(value: unknown): string {
  const isSet = Array.isArray(value) && value.every((one) => typeof one === 'string')
  return sha256(JSON.stringify(isSet ? [...new Set(value)].toSorted() : (value ?? null))).slice(
    0,
    16,
  )
}
