/** Normalizes a node selector that a user typed: `system=amd64` becomes `system=x86_64-linux`. */
import { systemNamed } from '../../wire/core/systems.ts'

/** Terms that do not name a system, patterns among them, stay as they are. */
export const nodeSelector = (text: string): string =>
  text.replaceAll(
    /(^|,)(\s*system\s*=)([^,]+)/g,
    (_, before: string, key: string, name: string) => `${before}${key}${systemNamed(name) ?? name}`,
  )
