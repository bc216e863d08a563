/** A value that only looks like a location is still a secret. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { secretValuesOf } from '../../src/compile/inputs/secret-values.ts'

test('secrets: only an existing path says where a secret is', () => {
  const env = {
    AWS_SECRET_ACCESS_KEY: '/made/up+K7MDENG/bPxRfiCY',
    CHAT_WEBHOOK: 'https://chat.example/hooks/made-up',
    AUTH_SERVER: 'https://login.example/',
    CARGO_REGISTRIES_OURS_INDEX: 'sparse+https://crates.example/index/',
    TOKEN_FILE: import.meta.filename,
  }
  const secrets = secretValuesOf({ cwd: import.meta.dirname, env })
  assert.deepEqual([...secrets.values()], ['AWS_SECRET_ACCESS_KEY', 'CHAT_WEBHOOK'])
})
