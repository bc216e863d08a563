/** Lenient spellings of values equal their canonical form, or are rejected with the expected format. */
import assert from 'node:assert/strict'
import { Readable } from 'node:stream'
import { test } from 'node:test'
import { parseJsonText } from '../../../src/cli/graph-file/json.ts'
import { parseDescription } from '../../../src/cli/graph-file/parse-description.ts'
import { graphOfStdin, readGraphFile } from '../../../src/cli/graph-file/read-graph-file.ts'
import type { GraphDescription } from '../../../src/cli/graph-file/description.ts'
import { readCommandLine } from '../../../src/node/config/command-line.ts'
import type { Config } from '../../../src/node/config/config.ts'
import { resolveConfig } from '../../../src/node/config/resolve-config.ts'

async function described(keys: string): Promise<GraphDescription> {
  const text = `mesh = 1\n[derivation.a]\nbuilder = "sh"\n${keys}\n`
  // A fake non-TTY stdin.
  const stdin = Object.assign(Readable.from([Buffer.from(text)]), { isTTY: false })
  // oxlint-disable-next-line typescript/no-unsafe-type-assertion -- only its bytes are read
  const { parsedFile } = await readGraphFile({ cwd: '/', stdin: stdin as never }, '-')
  return parseDescription(parsedFile)
}

test('derivation files: alternative spellings of a value parse to the same result as the canonical one', async () => {
  assert.equal(parseDescription(parseJsonText('a.json', '{"mesh": "1"}')).mesh, 1)
  for (const [plain, ...others] of [
    ['outputs = ["doc"]', 'outputs = "doc"'],
    ['args = ["-c"]', 'args = "-c"'],
    ['needs.host = ["x86_64-linux"]', 'needs.host = "amd64"', 'needs.host = ["linux/amd64"]'],
    ['needs.tools = ["make"]', 'needs.tools = "make"'],
    ['needs.cpus = 2', 'needs.cpus = "2"'],
    ['needs.cpus = { min = 1, max = 2 }', 'needs.cpus = { min = "1", max = "2" }'],
    ['run.verify = 2', 'run.verify = "2"'],
    ['run.retries = 0', 'run.retries = "0"'],
    ['run.max-log = "1 MiB"', 'run.max-log = 1048576', 'run.max-log = "1048576"'],
    ['run.max-output = "1 MiB"', 'run.max-output = 1048576'],
    ['run.fatal = ["Kernel panic"]', 'run.fatal = "Kernel panic"'],
    [
      'needs.memory = "4 GiB"',
      'needs.memory = "4GB"',
      'needs.memory = "4g"',
      'needs.memory = 4294967296',
    ],
    ['env.A = "1"', 'env.A = 1'],
    ['env = { A = "3.10", B = "0o755" }', 'env = { A = 3.10, B = 0o755 }'],
    ['run.timeout = "90m"', 'run.timeout = "1h30"', 'run.timeout = "90 min"'],
  ] as const)
    for (const other of others)
      assert.deepEqual(await described(other), await described(plain), other)
  const { derivation, defaults } = await described(
    'needs.cpus = 1\n[derivation.env]\nbuilder = "sh"\nnetwork = true\n' +
      '[derivation.env.inputs]\nneeds = { path = "a", placed = true }\nenv = { path = "b", placed = true }\n' +
      '[defaults]\nneeds.tools = "make"',
  )
  assert.equal(derivation?.['env']?.network, true, 'a derivation may have the name of a table')
  assert.equal(derivation['env'].inputs?.['env']?.placed, true, 'and an input')
  assert.deepEqual(defaults?.needs?.tools, ['make'])
  await assert.rejects(described('args = "-c true"'), { message: /expected a list/ })
  await assert.rejects(described('needs.memory = "512"'), { message: /expected a size such as/ })
  await assert.rejects(described('run.timeout = "90"'), { message: /expected a duration such as/ })
})

function configured(toml: string, argv: readonly string[] = [], env = {}): Config {
  const { config, problems } = resolveConfig(readCommandLine(argv), env, {
    cwd: '/',
    hostname: 'ci-a',
    home: '/ann',
    isRoot: false,
    isTty: false,
    readFile: (path) => (path === '/etc/mesh/mesh.toml' ? toml : undefined),
  })
  assert.deepEqual(problems, [])
  assert(config !== undefined)
  return config
}

test('configuration: alternative spellings of a value parse to the same result as the canonical one', () => {
  const window = (days: string, from: string): string =>
    `[[worker.window]]\ndays = ${days}\nfrom = ${from}\nto = "18:00"\ncpus = 1\n`
  for (const [plain, ...others] of [
    ['node.roles = ["worker"]', 'node.roles = "worker"'],
    ['worker.memory = "8 GiB"', 'worker.memory = "8G"', 'worker.memory = "8192m"'],
    ['store.keep-logs = "14d"', 'store.keep-logs = "2 weeks"'],
    ['http.listen = "127.0.0.1:7420"', 'http.listen = "http://127.0.0.1:7420/"'],
    ['http.listen = ":7420"', 'http.listen = "*:7420"'],
    [
      window('"mon-fri"', '"09:00"'),
      window('"Mon - Fri"', '"9:00"'),
      window('"monday-friday"', '09:00:00'),
    ],
  ] as const)
    for (const other of others) assert.deepEqual(configured(other), configured(plain), other)
  const open = configured('http.open = true').http
  assert.deepEqual(configured('', ['--http-open']).http, open)
  assert.deepEqual(configured('', ['--http-open', 'true']).http, open)
  assert.deepEqual(configured('', [], { MESH_HTTP_OPEN: 'Yes' }).http, open)
  assert.deepEqual(configured('', ['--http-open', 'off']).http, configured('').http)
})

test('derivation files: an empty standard input, as after a failed evaluator, is called empty', async () => {
  for (const text of ['', '\n'])
    await assert.rejects(graphOfStdin({ cwd: '/' }, text), {
      code: 'MESH0203',
      message: 'the input is empty',
    })
})
