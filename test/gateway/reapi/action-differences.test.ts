/** What the comparison of two runs of an action names, and what it hides. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { differencesOf } from '../../../src/gateway/reapi/action-differences.ts'
import { derivation } from '../../scheduler/samples.ts'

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

test('misses: the value of a secret variable is hidden in arguments too', async () => {
  const run = (value: string) => action(`API_TOKEN=${value} deploy --as=${value}`)
  const how = { mayReadEarlier: true, readTree: async () => [] }
  assert.deepEqual(await differencesOf(run('old-value'), run('new-value'), how), [
    'variable changed: API_TOKEN=<redacted> (was <redacted>)',
    'argument added: --as=<redacted>',
    'argument removed: --as=<redacted>',
  ])
})
