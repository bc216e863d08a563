/** What is removed from commands and messages, and what stays. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Redactor } from '../../src/base/credentials.ts'

test('credentials: values of secret names and logins are removed from commands', () => {
  for (const words of [
    ['-DAPI_KEY=*', '--define=DB_PASSWORD=*', 'https://*@host/a', 'Authorization: *'],
    ['--token', '*', '--test_arg=--password', '--test_arg=*', '--test_arg=next'],
    ['-u', 'bob:*', '--user=bob:*', '-u', 'symbol'],
    ['AUTHOR=ann', 'ssh://git@host/a', '--no-auth', '//auth:token', '--keep-going', 'all'],
  ]) {
    const filled = (value: string) => words.map((word) => word.replace('*', value))
    assert.deepEqual(new Redactor().words(filled('ann:s3')), filled('<redacted>'))
  }
})

test('credentials: the long value of a secret variable is removed from any text', () => {
  const redactor = Redactor.ofVariables({
    NPM_TOKEN: 'abcd1234',
    USE_AUTH: 'true',
    HOME: '/opt/project',
  })
  assert.equal(
    redactor.text('true abcd1234 /opt/project -Wp,-DSECRET=1 end'),
    'true <redacted> /opt/project -Wp,-DSECRET=<redacted> end',
  )
})

test('credentials: a quoted value is removed too', () => {
  const redactor = Redactor.ofVariables({ DB_PASSWORD: `abc'def"123` })
  assert.equal(
    redactor.text(String.raw`'abc'\''def"123' "abc'def\"123"`),
    `'<redacted>' "<redacted>"`,
  )
})
