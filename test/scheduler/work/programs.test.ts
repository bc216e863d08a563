/** Tests how the programs installed on nodes affect placement, userland binding and error messages. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { missingProgram } from '../../../src/scheduler/work/program-search.ts'
import { derivation, environment, sha } from '../samples.ts'
import { failed, World } from '../world.ts'

const withTools = (tools: Record<string, string | null>, base = 'a') => [
  environment({ base, tools }),
]

const notFound = (said: string) => ({ ...failed, exitCode: 127, logTail: `${said}\n` })

test('programs: a job runs only on nodes with its declared tools, and mesh why names the nodes that lack them', () => {
  const world = new World()
  const lacking = world.node('lacking', { environments: withTools({ python3: null }) })
  const having = world.node('having', { cpus: 1, environments: withTools({ python3: '1' }) })
  world.submit('r', [
    derivation('a', { tools: ['python3'] }),
    derivation('b', { tools: ['python3'] }),
  ])
  lacking.take()
  having.take()
  assert.deepEqual([lacking.names, having.names], [[], ['a']])
  const step = world.step('r', 'b')
  const { nodes } = world.scheduler.explainer.why(step, 'waiting', world.eventTime)
  const verdict = nodes
    .find(({ node }) => node === 'lacking')
    ?.verdicts.find(({ requirement }) => requirement === 'tool python3')
  assert.deepEqual(
    [verdict?.want, verdict?.have, verdict?.ok, verdict?.permanent],
    ['yes', 'missing', false, true],
  )
})

test("programs: a request's first job picks a userland that has the tools of its later jobs", () => {
  const world = new World()
  const small = world.node('small', { environments: withTools({ bison: null }, 'a') })
  const full = world.node('full', { cpus: 1, environments: withTools({ bison: '1' }, 'b') })
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'], tools: ['bison'] })])
  small.take()
  full.take()
  assert.deepEqual([small.names, full.names], [[], ['a']])
  world.buildAll()
  assert.equal(world.request('r').state, 'done')
})

test('programs: a job goes to a node that has its builder, or to any node if none has it', () => {
  const world = new World()
  const lacking = world.node('lacking', { environments: withTools({ ruby: null }) })
  const run = { ...derivation('a'), builder: 'ruby' }
  world.submit('nowhere', [run])
  lacking.take()
  assert.deepEqual(lacking.names, ['a'])
  lacking.build()
  const having = world.node('having', { environments: withTools({ ruby: '1' }) })
  world.submit('there', [{ ...derivation('b'), builder: 'ruby' }])
  lacking.take()
  having.take()
  assert.deepEqual([lacking.names, having.names], [[], ['b']])
})

test('programs: a request whose userland lacks a tool restarts on another userland, with a notice', () => {
  const world = new World()
  const first = world.node('first', { environments: withTools({ bison: '1' }, 'a') })
  world.submit('r', [derivation('a'), derivation('b', { after: ['a'], tools: ['bison'] })])
  first.take()
  first.state = 'draining'
  first.tell()
  first.build()
  // bison is uninstalled before the second job starts.
  first.environments = withTools({ bison: null }, 'a')
  first.state = 'ready'
  first.tell()
  const second = world.node('second', { environments: withTools({ bison: '1' }, 'b') })
  world.pass(40_000)
  second.take()
  assert.deepEqual(second.names, ['a'])
  world.buildAll()
  const { state, notices } = world.request('r')
  assert.equal(state, 'done')
  assert.match(notices.join('\n'), /built with another one/)
})

test('programs: the failure of a build that lacks an undeclared program names the nodes that have it', () => {
  const world = new World()
  const lacking = world.node('lacking', { environments: withTools({ jq: null }) })
  world.submit('r', [derivation('a')])
  lacking.take()
  const having = world.node('having', { environments: withTools({}) })
  lacking.finish(notFound('reading\n/bin/sh: 3: jq: not found'))
  // The failure waits until the other node has reported whether it has jq.
  assert.equal(world.request('r').state, 'active')
  assert.deepEqual(having.receive()?.tools, ['jq'])
  having.environments = withTools({ jq: '1' })
  having.tell()
  assert.equal(world.request('r').state, 'failed')
  assert.match(
    world.step('r', 'a').failure?.message ?? '',
    /jq is not on lacking; having has it: needs\.tools = \["jq"\]/,
  )
})

test('programs: a "command not found" failure waits only briefly for other nodes to say if they have the program', () => {
  const world = new World()
  const node = world.node('n1', { environments: withTools({ jq: null }) })
  world.submit('r', [derivation('a')])
  node.take()
  const silent = world.node('silent', { environments: withTools({}) })
  silent.isSilent = true
  node.finish(notFound('sh: jq: not found'))
  assert.equal(world.request('r').state, 'active')
  world.pass(3_000)
  assert.equal(world.request('r').state, 'failed')
})

test('programs: the "command not found" messages of common shells are recognized', () => {
  const said: readonly (readonly [string, string | undefined])[] = [
    ['/bin/sh: 1: python3: not found\n', 'python3'],
    ['sh: cargo: not found\n', 'cargo'],
    ['x.sh: line 3: g++: command not found\n', 'g++'],
    ['zsh:1: command not found: jq\n', 'jq'],
    ['/usr/bin/env: ‘node’: No such file or directory\n', 'node'],
    ["env: 'node': No such file or directory\n", 'node'],
    ['env: node: No such file or directory\n', 'node'],
    ['warning: file a not found\n', undefined],
    ['sh: 1: ./configure: not found\n', undefined],
  ]
  for (const [logTail, program] of said)
    assert.equal(
      missingProgram('/bin/sh', { code: 'MESH0401', exitCode: 127, logTail }),
      program,
      logTail,
    )
  const failure = { exitCode: 1, logTail: 'sh: jq: not found\n' }
  assert.equal(missingProgram('/bin/sh', { code: 'MESH0401', ...failure }), undefined)
})

test('programs: a node on which a program has disappeared is not listed as having it', () => {
  const world = new World()
  const node = world.node('n1', { environments: withTools({ ruby: sha('ruby') }) })
  world.submit('r', [{ ...derivation('a'), builder: 'ruby' }])
  node.take()
  const message = 'ruby: No such file or directory'
  node.finish({ ...failed, code: 'MESH0406', exitCode: 127, message, isBuilderAbsent: true })
  assert.equal(
    world.step('r', 'a').failure?.message,
    'ruby is not on n1, nor on any other node that is there',
  )
})

test('programs: the message says that no node has the builder only for "not found" errors', () => {
  const said = (message: string, isBuilderAbsent = false): string | undefined => {
    const world = new World()
    const node = world.node('n1', { environments: withTools({ ruby: null }) })
    world.submit('r', [{ ...derivation('a'), builder: 'ruby' }])
    node.take()
    node.finish({ ...failed, code: 'MESH0406', exitCode: 127, message, isBuilderAbsent })
    return world.step('r', 'a').failure?.message
  }
  assert.equal(
    said('ruby: No such file or directory', true),
    'ruby is not on n1, nor on any other node that is there',
  )
  for (const message of [
    'ruby: Permission denied',
    'layer 1 of its image is a file, not a directory',
  ])
    assert.equal(said(message), message)
})
