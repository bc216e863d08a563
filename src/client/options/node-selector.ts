/** Normalizes a node selector that a user typed: `system=amd64` becomes `system=x86_64-linux`. */
import { normalizeSystemName } from '../../wire/core/systems.ts'

/** Replaces system aliases with canonical names. Other terms, including patterns, are unchanged. */
export const normalizeNodeSelector = (text: string): string =>
  text.replaceAll(
    /(^|,)(\s*system\s*=)([^,]+)/g,
    (_, before: string, key: string, name: string) =>
      `${before}${key}${normalizeSystemName(name) ?? name}`,
  )
