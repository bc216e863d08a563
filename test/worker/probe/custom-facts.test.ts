/** Operator-supplied programs that report custom machine facts. */
import assert from 'node:assert/strict'
import { chmod, readdir, writeFile } from 'node:fs/promises'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import {
  collectCustomFacts,
  CUSTOM_FACTS_MAX,
  parseFacts,
  type CustomFacts,
} from '../../../src/worker/probe/custom-facts.ts'
import { Builds, processesWith, uniqueSleep } from '../builds.ts'

test('custom-facts: facts and features are parsed, and invalid lines are reported', () => {
  const { facts, features, problems } = parseFacts(
    '/f',
    '# a comment\n\nlicence=yes\n  gpu=RTX 4090 = fast \nfeature kvm2\r\nfeature  big\nName=x\nfeature a b\nsecure=1\n',
  )
  assert.deepEqual(
    facts.map(({ name, value }) => [name, value]),
    [
      ['licence', 'yes'],
      ['gpu', 'RTX 4090 = fast'],
    ],
  )
  assert.deepEqual(features, ['big', 'kvm2', 'licence-yes'])
  assert.deepEqual(problems, [
    'facts /f: line 7: "Name": a name has 1-64 of a-z 0-9 _ . + -',
    'facts /f: line 8: "feature a b" is neither NAME=VALUE nor "feature NAME"',
    'facts /f: line 9: secure is detected by the node itself',
  ])
})

test('custom-facts: values may be quoted as in /etc/os-release', () => {
  const { facts, features } = parseFacts(
    '/f',
    `os="debian"\ncard="NVIDIA A100"\na='it is'\nb="\\$1 \\"x\\""\nc="open\nd=a"b"\n`,
  )
  const noFeature = '/f; its value makes no name of a feature'
  assert.deepEqual(
    facts.map(({ name, value, how }) => [name, value, how]),
    [
      ['os', 'debian', '/f'],
      ['card', 'NVIDIA A100', noFeature],
      ['a', 'it is', noFeature],
      ['b', '$1 "x"', noFeature],
      ['c', '"open', noFeature],
      ['d', 'a"b"', noFeature],
    ],
  )
  assert.deepEqual(features, ['os-debian'])
})

test('custom-facts: control characters are stripped, and value length and count are limited', () => {
  const { facts } = parseFacts('/f', `a=\u001b[31mred\u0007\nb=${'x'.repeat(5000)}\n`)
  assert.deepEqual(
    facts.map(({ value }) => value.length),
    [7, 256],
  )
  assert.equal(facts[0]?.value, '[31mred')
  const many = Array.from({ length: 40 }, (_, at) => `n${at}=1\n`).join('')
  const told = parseFacts('/f', many)
  assert.equal(told.facts.length, CUSTOM_FACTS_MAX)
  assert.equal(told.problems.length, 8)
})

let builds: Builds
before(async () => {
  builds = await Builds.open()
})
after(() => builds[Symbol.asyncDispose]())

async function ask(scripts: readonly string[], limitMs = 20_000): Promise<CustomFacts> {
  const paths: string[] = []
  for (const [at, script] of scripts.entries()) {
    const path = join(builds.directory, `facts-${at}.sh`)
    await writeFile(path, `#!/bin/sh\n${script}\n`)
    await chmod(path, 0o755)
    paths.push(path)
  }
  return collectCustomFacts(builds.executor, {
    paths,
    directory: join(builds.directory, 'facts'),
    signal: new AbortController().signal,
    limitMs,
  })
}

test('custom-facts: if two programs report the same fact, the first wins', async () => {
  const told = await ask(['echo gpu=a; echo feature x', 'echo gpu=b; echo disk=nvme; echo no >&2'])
  assert.deepEqual(
    told.facts.map(({ name, value }) => [name, value]),
    [
      ['gpu', 'a'],
      ['disk', 'nvme'],
    ],
  )
  assert.deepEqual(told.problems, [])
  assert.deepEqual(await readdir(join(builds.directory, 'facts')), [])
})

test('custom-facts: a failing, flooding or hanging program is killed and its output ignored', async () => {
  const sleep = uniqueSleep()
  const told = await ask(
    [
      'echo a=1; exit 3',
      'while :; do echo b=1; done',
      `echo c=1; sleep ${sleep} & sleep ${sleep}`,
      'echo d=1',
    ],
    1000,
  )
  assert.deepEqual(
    told.facts.map(({ name }) => name),
    ['d'],
  )
  assert.deepEqual(
    told.problems.map((problem) => problem.replace(/.*facts-(\d)\.sh /, '$1 ')),
    ['0 ended with 3', '1 printed more than 4096 bytes', '2 did not answer within 1 s'],
  )
  assert.deepEqual(await processesWith(sleep), [])
})

test('custom-facts: CRLF scripts and non-UTF-8 output get specific errors', async () => {
  const told = await ask(['true', String.raw`printf 'a=1\n#\366\n'`, String.raw`printf 'b=1\r\n'`])
  assert.deepEqual(
    told.problems.map((problem) => problem.replace(/.*facts-(\d)\.sh /, '$1 ')),
    ['1 printed text that is not UTF-8'],
  )
  assert.deepEqual(told.features, ['b-1'])
  const path = join(builds.directory, 'windows.sh')
  await writeFile(path, '#!/bin/sh\r\necho a=1\r\n', { mode: 0o755 })
  const { problems } = await collectCustomFacts(builds.executor, {
    paths: [path],
    directory: join(builds.directory, 'facts'),
    signal: new AbortController().signal,
  })
  assert.match(problems[0] ?? '', /it has Windows line ends: save it with those of Unix/)
})

test('custom-facts: a missing program is reported', async () => {
  const told = await collectCustomFacts(builds.executor, {
    paths: ['/no/such/program'],
    directory: join(builds.directory, 'facts'),
    signal: new AbortController().signal,
  })
  assert.match(told.problems[0] ?? '', /^facts \/no\/such\/program cannot be run: /)
})
