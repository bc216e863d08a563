/** Turns configuration errors into user-facing messages with a source location and a suggestion. */
import type { z } from 'zod'
import type { MeshError } from '../../base/errors.ts'
import { spellingSuggestions } from '../../base/spelling-suggestions.ts'
import { describeSchemaIssue } from '../../wire/jobs/describe-schema-issue.ts'
import type { ConfigFile } from './config-file.ts'
import { IMAGE_KEYS } from './image-settings.ts'
import { POLICY_KEYS } from './policy-settings.ts'
import { Settings, SETTINGS } from './settings.ts'
import { SHARE_GROUP_KEYS, ShareSettings } from './share-settings.ts'

/** Converts a schema issue into errors that point at lines of the file. */
export function configFileErrors(file: ConfigFile, issue: z.core.$ZodIssue): MeshError[] {
  if (issue.code !== 'unrecognized_keys')
    return [
      file.errorAt('value', issue.path, `${issue.path.join('.')}: ${describeSettingIssue(issue)}`),
    ]
  const [section] = issue.path
  const known = section === undefined ? Object.keys(Settings.shape) : knownKeys(section, issue.path)
  const place = section === undefined ? 'at the top' : `in [${tableOf(issue.path)}]`
  return issue.keys.map((key) =>
    file.errorAt('key', [...issue.path, key], `unknown key ${JSON.stringify(key)} ${place}`, [
      hintFor(key, known),
    ]),
  )
}

/** Returns a user-facing message for an issue: a setting's custom message, or a rewording of Zod's default. */
export const describeSettingIssue = (issue: z.core.$ZodIssue): string =>
  /^(?:Invalid|Too) /.test(issue.message) ? describeSchemaIssue(issue) : issue.message

/** Returns the TOML table name for a path, omitting array indices. */
const tableOf = (path: readonly PropertyKey[]): string =>
  path.filter((segment) => typeof segment === 'string').join('.')

function knownKeys(section: PropertyKey, path: readonly PropertyKey[]): readonly string[] {
  if (section === 'shares')
    return path.length > 1 ? SHARE_GROUP_KEYS : Object.keys(ShareSettings.shape)
  if (section === 'worker' && path[1] === 'image') return IMAGE_KEYS
  if (section === 'worker' && path.length > 1) return POLICY_KEYS[String(path[1])] ?? []
  if (section === 'worker') return Object.keys(Settings.shape.worker.unwrap().shape)
  return SETTINGS.filter((spec) => spec.section === section).map(({ key }) => key)
}

function hintFor(key: string, known: readonly string[]): string {
  const elsewhere = SETTINGS.find((spec) => spec.key === key || spec.flag === key)
  const [near] = spellingSuggestions(key, known)
  if (near !== undefined) return `did you mean ${JSON.stringify(near)}?`
  if (elsewhere !== undefined)
    return `did you mean ${JSON.stringify(elsewhere.key)} in [${elsewhere.section}]?`
  return `known: ${known.join(', ')}`
}
