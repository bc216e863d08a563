/** What is removed from commands and messages, and what stays. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Redactor } from '../../src/base/credentials.ts'
import { isSecretVariable } from '../../src/compile/inputs/secret-values.ts'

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

test('credentials: the value of a variable is hidden unless its name is harmless or allowed', () => {
  const words = [
    ...[
      '--repo_env=GPG_PASSPHRASE=*',
      '--action_env=MYSQL_PWD=*',
      '--test_env=LICENCE=*',
      '--define=sign=*',
      'DB=*',
    ],
    ...[
      '--action_env=CC=clang',
      'CFLAGS=-O2',
      'V=1',
      '--test_env=SHARD_NAME=east',
      '-C',
      'opt-level=s',
    ],
    ...['--test_env=SHARD_TOKEN=*', '--build_metadata=ALLOW_ENV=OTHER,SHARD_????,SHARD_TOKEN'],
  ]
  const filled = (value: string) => words.map((word) => word.replace('*', value))
  assert.deepEqual(new Redactor().learn(filled('4711')).words(filled('4711')), filled('<redacted>'))
  assert.equal(Redactor.ofVariables({ MESH_ALLOW_ENV: '*' }).word('MALLOC=libc'), 'MALLOC=libc')
})

test('credentials: the value of a variable that Bazel passes on is removed from its output', () => {
  const redactor = new Redactor().learn([
    ...[
      '--client_env=LICENCE=inherited-1',
      '--client_env=PROJECT=unrelated',
      '--client_env=PATH=/usr/local/bin',
    ],
    ...['--repo_env=LICENCE', '--repo_env=PATH', '--test_env=DB=spelled-out'],
  ])
  assert.equal(
    redactor.text('inherited-1 unrelated /usr/local/bin spelled-out'),
    '<redacted> unrelated /usr/local/bin <redacted>',
  )
})

test('credentials: pages and compiles know the same names of secrets', () => {
  const secrets = ['GPG_PASSPHRASE', 'MYSQL_PWD', 'SENTRY_DSN']
  const names = [
    ...secrets,
    'PWD',
    'OLDPWD',
    'DEP_Z_HEADERS',
    'CARGO_FEATURE_PIN',
    'CARGO_PKG_AUTHORS',
  ]
  assert.deepEqual(
    names.filter((name) => isSecretVariable(name, 'x')),
    secrets,
  )
  for (const name of secrets)
    assert.equal(new Redactor().word(`-D${name}=x`), `-D${name}=<redacted>`)
})
