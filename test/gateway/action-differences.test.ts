/** What the comparison of two runs of an action names, and what it hides. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { withoutCredentials } from '../../src/base/credentials.ts'
import { differencesOf } from '../../src/gateway/reapi/action-differences.ts'
import { derivation } from '../scheduler/samples.ts'

const action = (words: string) =>
  derivation('a', { args: ['-c', '', 'action', '', '1', './a.o', ...words.split(' ')] })
const compare = (mayReadEarlier: boolean) =>
  differencesOf(
    action('CI=1 PATH=/ci cc -O2 -DN=1 a.c'),
    action('PATH=/home cc -O0 -DN=1 -g a.c'),
    { mayReadEarlier, readTree: async () => [] },
  )

test('misses: variables and arguments are named with their earlier values', async () => {
  assert.deepEqual(await compare(true), [
    'variable changed: PATH=/home (was /ci)',
    'variable removed: CI',
    'arguments added: -O0, -g',
    'argument removed: -O2',
  ])
})

test("misses: nothing that only another user's run has is named", async () => {
  assert.deepEqual(await compare(false), [
    'variable changed: PATH=/home',
    '1 variable removed',
    'the first argument that differs: -O0',
  ])
})

test('credentials: values of secret names and logins in URLs are removed from commands', () => {
  const secret = [
    '-DAPI_KEY=*',
    '--token',
    '*',
    '--define=DB_PASSWORD=*',
    'https://*@host/a',
    'Authorization: *',
  ]
  const plain = ['AUTHOR=ann', 'ssh://git@host/a', '//auth:token', '--keep-going', 'all']
  const filled = (value: string) => [...secret.map((word) => word.replace('*', value)), ...plain]
  assert.deepEqual(withoutCredentials(filled('ann:s3')), filled('<redacted>'))
})
