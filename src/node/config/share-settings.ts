/** The `[shares]` configuration section: how a coordinator divides its nodes among users. */
import * as z from 'zod'
import { parseDuration } from '../../base/units.ts'
import { checked } from './setting-schemas.ts'
import { fieldsOf, setting, type FieldsOf } from './setting.ts'

const GROUPS_MAX = 256
const PATTERNS_MAX = 1_000
const HALF_LIFE_MS_MIN = 60_000
const HALF_LIFE_MS_MAX = 30 * 24 * 3600 * 1000

const isHalfLife = (text: string): boolean => {
  const ms = parseDuration(text)
  return ms !== undefined && ms >= HALF_LIFE_MS_MIN && ms <= HALF_LIFE_MS_MAX
}

const ShareGroup = z.strictObject({
  name: z.string().min(1).max(64).describe('name of the group; "default" is for all other users'),
  users: z
    .array(z.string().min(1).max(256))
    .max(PATTERNS_MAX)
    .default([])
    .describe('users as `mesh requests` shows them, with * for any text'),
  weight: z
    .number()
    .min(0.01)
    .max(1_000)
    .default(1)
    .describe('a group of weight 2 gets twice as much as one of weight 1'),
})

export const ShareSettings = z.strictObject({
  'half-life': setting({
    flag: '--share-half-life TIME',
    env: 'MESH_SHARE_HALF_LIFE',
    schema: z
      .string()
      .max(64)
      .refine(isHalfLife, 'expected a duration from 1m to 30d such as "4h"')
      .default('4h'),
    help: "half-life of a user's past CPU usage",
    meaning: "half-life of a user's past CPU usage in fair-share scheduling",
    toConfig: (text) => ({ halfLifeMs: checked(parseDuration(text)) }),
  }),
  group: z
    .array(ShareGroup)
    .max(GROUPS_MAX)
    .refine(
      (groups) => new Set(groups.map(({ name }) => name)).size === groups.length,
      'two groups have one name',
    )
    .default([])
    .describe('groups of users; a user is in the first that matches'),
})
export type ShareSettings = z.infer<typeof ShareSettings>

export interface ShareConfig extends FieldsOf<typeof ShareSettings> {
  readonly groups: readonly {
    readonly name: string
    readonly users: readonly string[]
    readonly weight: number
  }[]
}

export function shareConfigOf(settings: ShareSettings): ShareConfig {
  return { ...fieldsOf(ShareSettings, settings), groups: settings.group }
}

export const SHARE_GROUP_KEYS: readonly string[] = Object.keys(ShareGroup.shape)
