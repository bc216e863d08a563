/** The reverse proxy as the manual sets it up. */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'

/** Returns the nginx configuration from docs/dashboard.md. */
export function nginxTextOfManual(): string {
  const page = readFileSync(join(import.meta.dirname, '../../docs/dashboard.md'), 'utf8')
  return /```nginx\n(.*?)```/s.exec(page)?.[1] ?? assert.fail('the manual has no text for nginx')
}
