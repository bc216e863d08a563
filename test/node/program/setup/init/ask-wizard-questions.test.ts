/** Tests of the `init` wizard with scripted input: its questions, validation and result. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { parse } from 'smol-toml'
import {
  settingsToWrite,
  explicitSettingsOf,
  type ConfigDraft,
} from '../../../../../src/node/program/setup/init/draft.ts'
import { equivalentCommand } from '../../../../../src/node/program/setup/init/equivalent-command.ts'
import { askWizardQuestions } from '../../../../../src/node/program/setup/init/ask-wizard-questions.ts'
import { nextSteps } from '../../../../../src/node/program/setup/init/next-steps.ts'
import { resolveConfigText } from '../../../../../src/node/program/setup/init/draft.ts'
import { settingsToml } from '../../../../../src/node/program/setup/init/settings-toml.ts'
import type { Disk } from '../../../../../src/node/program/setup/machine.ts'
import { parseSetupArgs } from '../../../../../src/node/program/setup/setup-flags.ts'
import type { Terminal } from '../../../../../src/node/program/setup/terminal.ts'
import { GIB, machine, measured } from '../machines.ts'

const ID = '12D3KooWGatU38nUxa2UFZ9hKsn9ZEjVQZbXrBVcqZMfXhvBVrBe'
const PARENT = `/ip4/10.0.0.7/tcp/7421/p2p/${ID}`
const io = {
  cwd: '/work',
  hostname: 'a',
  home: '/ann',
  isRoot: false,
  isTty: true,
  readFile: () => undefined,
}
const SMALL: Disk = { directory: '', totalBytes: 40 * GIB, freeBytes: 20 * GIB, isOwn: false }

function draft(more: Partial<ConfigDraft> = {}): ConfigDraft {
  return {
    findings: { machine: machine(), measured: measured(8) },
    jobs: 'mixed',
    place: undefined,
    said: new Map(),
    ...more,
  }
}

/** Types these lines, then ^D. */
function scripted(lines: readonly string[]) {
  const shown: string[] = []
  const left = [...lines]
  const terminal: Terminal = {
    show: (text) => void shown.push(text),
    ask(prompt) {
      shown.push(`${prompt}\n`)
      return Promise.resolve(left.shift())
    },
    interrupt() {},
    [Symbol.dispose]() {},
  }
  return { terminal, shown, left }
}

async function asked(lines: readonly string[], first = draft(), isKindSet = false) {
  const person = scripted(lines)
  const result = await askWizardQuestions(
    {
      terminal: person.terminal,
      io,
      lookAtDisk: (directory) => Promise.resolve({ ...SMALL, directory }),
    },
    first,
    { places: { cwd: io.cwd, home: io.home, data: '/data' }, isKindSet },
  )
  const text = person.shown.join('')
  const questions = [...text.matchAll(/^(\d)\. /gm)].length
  const refused = [...text.matchAll(/^ {2}! /gm)].length
  return { result, text, questions, refused, left: person.left }
}

/** Returns the settings as plain objects, because assertions also compare prototypes. */
const tomlOf = (of: ConfigDraft) =>
  structuredClone(parse(settingsToml(settingsToWrite(of), 'test')))

test('init: asks at most six questions, and Enter accepts each default', async () => {
  const { result, questions, refused, text } = await asked(['', '', '', '', '', ''])
  assert.deepEqual([questions, refused], [6, 0])
  assert(result !== undefined)
  assert.deepEqual(tomlOf(result), {
    node: { roles: ['root', 'worker', 'store'] },
    worker: { cpus: 8, isolation: 'auto', memory: '30 GiB', policy: 'dedicated' },
    store: { free: 'auto', quota: 'none' },
  })
  for (const line of text.split('\n')) assert(line.length < 80, line)
})

test('init: an invalid answer is explained and the question is repeated', async () => {
  const { result, refused, questions, text, left } = await asked([
    'nowhere',
    '/ip4/300.0.0.1/tcp/7421',
    PARENT,
    'worker boss',
    'worker',
    'rust',
    'large-c',
    '0',
    '9',
    'sometimes',
    'when-idle 4',
    '12 parsecs',
    '12 kbit',
    '15 GiB at ~/mesh',
    'perhaps',
    'only',
  ])
  assert.deepEqual([questions, refused, left], [6, 10, []])
  for (const words of [
    /"nowhere" is none of alone, new/,
    /expected HOST:PORT such as/,
    /"boss" is none of root, relay, worker/,
    /"rust" is none of c, large-c, java, mixed/,
    /! 0 is not from 1 to 8/,
    /! 9 is not from 1 to 8/,
    /"sometimes" is neither a number nor/,
    /"12 parsecs" is no size/,
    /"perhaps" is none of no, yes, only/,
  ])
    assert.match(text, words)
  assert(result !== undefined)
  assert.deepEqual(tomlOf(result), {
    node: {
      data: '/ann/mesh',
      listen: [':7421'],
      parents: [PARENT],
      roles: ['worker'],
    },
    worker: {
      cpus: 4,
      isolation: 'vm',
      memory: '24 GiB',
      policy: 'when-idle',
      owner: { cpus: 2 },
    },
    store: { free: 'auto', quota: '15 GiB' },
    http: { listen: ':7420' },
  })
})

test('init: skips questions that flags have answered', async () => {
  const { line, jobs } = parseSetupArgs('init', [
    'init',
    '--for',
    'c',
    '--role=worker,store',
    '--listen',
    'none',
    '--cpus',
    '3',
    '--vm',
  ])
  assert.equal(jobs, 'c')
  const said = explicitSettingsOf(line, {}, io)
  const { questions, result } = await asked(['20 GiB'], draft({ jobs: 'c', said }), true)
  assert.equal(questions, 1)
  assert(result !== undefined)
  const toml = settingsToml(settingsToWrite(result), 'test')
  assert.match(toml, /# --cpus says so\ncpus = 3\n/)
  assert.match(toml, /# you said so\nquota = "20 GiB"\n/)
})

test('init: a node that does not build is not asked about builds', async () => {
  const { questions, result } = await asked(['', 'root store', ''])
  assert.equal(questions, 3)
  assert.deepEqual(result === undefined ? undefined : Object.keys(tomlOf(result)), [
    'node',
    'store',
  ])
})

test('init: the proposed quota is based on the disk of the chosen directory', async () => {
  const { result } = await asked(['', '', '', '', '/srv/mesh', ''])
  assert(result !== undefined)
  assert.deepEqual(tomlOf(result)['store'], { free: 'auto', quota: '8 GiB' })
})

test('init: aborting the wizard produces no configuration', async () => {
  for (let count = 0; count < 6; count += 1) {
    const { result } = await asked(Array.from({ length: count }, () => ''))
    assert.equal(result, undefined)
  }
})

test('init: invalid flags are reported before any measurement', () => {
  const read = (...argv: readonly string[]) =>
    explicitSettingsOf(parseSetupArgs('init', ['init', ...argv]).line, {}, io)
  assert.throws(() => read('--cpus', 'many'), {
    code: 'MESH0104',
    message: /--cpus "many": expected/,
  })
  assert.throws(() => read('--parent', 'x'), { code: 'MESH0104', message: /--parent "x"/ })
  assert.throws(() => read('--cpu', '1'), { code: 'MESH0104', message: /unknown flag --cpu/ })
  // The peers to admit are proposed later.
  assert.equal(read('--listen', '/ip4/0.0.0.0/tcp/7421').size, 1)
})

test('init: --boot ADDRESS sets the boot address, and a bare --boot is an alias of --unit', () => {
  const read = (...argv: readonly string[]) => {
    const { switches, line } = parseSetupArgs('init', ['init', ...argv])
    return [[...switches], line.flags.get('boot')]
  }
  assert.deepEqual(read('--unit'), [['unit'], undefined])
  assert.deepEqual(read('--boot', '--yes'), [['unit', 'yes'], undefined])
  assert.deepEqual(read('--yes', '--boot'), [['yes', 'unit'], undefined])
  assert.deepEqual(read('--boot', '10.0.0.1'), [[], ['10.0.0.1']])
  assert.deepEqual(read('--unit', '--boot=10.0.0.1'), [['unit'], ['10.0.0.1']])
})

/** Splits a command into words with the shell. */
function wordsOf(command: string): string[] {
  const printed = execFileSync('/bin/sh', ['-c', `set -- ${command}; printf '%s\\0' "$@"`])
  return printed.toString().split('\0').slice(0, -1)
}

test('init: the command it prints gives the same configuration', async () => {
  const path = fc.stringMatching(/^\/[ -~äß]{1,20}$/).filter((text) => !text.endsWith(' '))
  const one = fc.record({
    place: fc.constantFrom('alone', 'new', PARENT, `${PARENT} /dns4/b.example/tcp/7421`),
    roles: fc.constantFrom('', 'worker', 'root,store', 'worker store'),
    jobs: fc.constantFrom('', 'c', 'java'),
    builds: fc.constantFrom('', 'when-idle', 'proportional 3', 'disabled', '5'),
    store: fc.oneof(fc.constantFrom('', 'none', '7 GiB'), path),
    vms: fc.constantFrom('', 'no', 'yes', 'only'),
  })
  await fc.assert(
    fc.property(one, async ({ place, roles, jobs, builds, store, vms }) => {
      const isBuilding = roles === '' || roles.includes('worker')
      const answers = isBuilding ? [place, roles, jobs, builds, store, vms] : [place, roles, store]
      const { result, refused } = await asked(answers)
      assert.equal(refused, 0)
      assert(result !== undefined)
      const toml = settingsToml(settingsToWrite(result), 'test')
      const { settings, config } = resolveConfigText(toml, '/mesh.toml', io)
      assert(config !== undefined)
      const flagOf = new Map(settings.map(({ section, key, flag }) => [`${section}.${key}`, flag]))
      const command = equivalentCommand(result, { flagOf, config: '/x y.toml' })
      const [program, ...argv] = wordsOf(command)
      assert.equal(program, 'mesh-node')
      const again = parseSetupArgs('init', argv)
      assert(again.switches.has('yes'))
      assert.deepEqual(again.line.flags.get('config'), ['/x y.toml'])
      const other: ConfigDraft = {
        ...draft({ findings: result.findings }),
        jobs: again.jobs ?? 'mixed',
        said: explicitSettingsOf(again.line, {}, io),
      }
      const reread = resolveConfigText(
        settingsToml(settingsToWrite(other), 'test'),
        '/mesh.toml',
        io,
      )
      assert.deepEqual(reread.config, config, command)
    }),
    { numRuns: 30 },
  )
})

test('init: the suggested command for starting at boot installs the service', () => {
  const steps = nextSteps(
    { kind: 'alone' },
    { config: '/srv/my mesh.toml', data: undefined, isWithUnit: false },
  )
  assert.equal(
    steps.find(({ what }) => what === 'at boot')?.command,
    "mesh-node install-service --config '/srv/my mesh.toml'",
  )
})
