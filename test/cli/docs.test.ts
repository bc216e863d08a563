/** Checks generated documentation against the code, and parses the examples in the docs. */
import assert from 'node:assert/strict'
import { globSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { COMMANDS, COMMAND_GROUPS, COMMAND_SYNONYMS } from '../../src/cli/dispatch/command-table.ts'
import { helpOf, type CommandSpec } from '../../src/client/invocation/command.ts'
import { errorsMarkdown } from '../../src/cli/help/explain.ts'
import { graphLintHints } from '../../src/cli/graph-file/hints.ts'
import { parseJsonText } from '../../src/cli/graph-file/json.ts'
import { parseDescription } from '../../src/cli/graph-file/parse-description.ts'
import { planGraph } from '../../src/cli/graph-file/plan.ts'
import { parseToml } from '../../src/cli/graph-file/toml.ts'
import { cliMarkdown } from '../../scripts/cli-reference.ts'
import { reasonTables } from '../../scripts/reasons-reference.ts'
import { settingsTable } from '../../scripts/settings-reference.ts'
import { TOPICS } from '../../src/cli/help/topics.ts'
import { COMPRESSIONS } from '../../src/formats/compressions.ts'
import { OPERATIONS, ROLES } from '../../src/wire/trust/roles.ts'

const DOCS = join(import.meta.dirname, '../../docs')

for (const [name, make] of [
  ['cli.md', cliMarkdown],
  ['errors.md', errorsMarkdown],
] as const)
  test(`docs: ${name} matches the code (UPDATE_DOCS=1 regenerates it)`, () => {
    const path = join(DOCS, name)
    if (process.env['UPDATE_DOCS'] === '1') writeFileSync(path, make())
    assert.equal(readFileSync(path, 'utf8'), make())
  })

/** A row for each operation, a column for each role. */
function permissionTable(): string {
  const rows = Object.values(OPERATIONS).map(({ text, roles }) => [
    text,
    ...ROLES.map((role) => (roles.includes(role) ? '✓' : '')),
  ])
  const width = Math.max(...rows.map(([text = '']) => text.length))
  const line = ([text = '', ...cells]: readonly string[]): string =>
    `| ${text.padEnd(width)} | ${cells.map((cell, at) => cell.padEnd(ROLES[at]?.length ?? 0)).join(' | ')} |`
  const rule = `| ${'-'.repeat(width)} | ${ROLES.map((role) => '-'.repeat(role.length)).join(' | ')} |`
  return [line(['', ...ROLES]), rule, ...rows.map(line)].join('\n')
}

function compressionTable(): string {
  const line = (name: string, needs: string): string =>
    `| ${name.padEnd(11)} | ${needs.padEnd(14)} |`
  return [
    line('compression', 'Debian package'),
    line('-'.repeat(11), '-'.repeat(14)),
    ...COMPRESSIONS.map((row) => line(row.name, row.package ?? '')),
  ].join('\n')
}

for (const [name, make, sample] of [
  ['nix.md', compressionTable, /xz-utils/],
  ['security.md', permissionTable, /read a blob whose digest it knows/],
  ['configuration.md', settingsTable, /`MESH_DATA`/],
  ['compile-reference.md', reasonTables, /`it uses __DATE__` +\| yes/],
] as const)
  test(`docs: the table in ${name} matches the code (UPDATE_DOCS=1 regenerates it)`, () => {
    const path = join(DOCS, name)
    const table = make()
    const made = readFileSync(path, 'utf8').replace(
      /(<!-- Made from [^\n]*\n)[\s\S]*(<!-- end -->)/,
      (_, first: string, last: string) => `${first}\n${table}\n\n${last}`,
    )
    if (process.env['UPDATE_DOCS'] === '1') writeFileSync(path, made)
    assert.match(table, sample)
    assert(made.includes(table), `${name} has no marked place for the table`)
    assert.equal(readFileSync(path, 'utf8'), made)
  })

test('docs: every help has at most 25 lines of at most 110 columns', () => {
  for (const command of COMMANDS) {
    const help = helpOf(command)
    assert.ok(help.length <= 25, `${command.name}: ${help.length} lines`)
    for (const line of help) assert.ok(line.length <= 110, line)
  }
})

test('docs: each example in derivations.md and mesh explain can be submitted without warnings', () => {
  const page = readFileSync(join(DOCS, 'derivations.md'), 'utf8')
  const blocks = [...page.matchAll(/^```(toml|json)\n([\s\S]*?)^```$/gm)]
  assert.ok(blocks.length >= 3)
  const shown = Object.values(TOPICS).flatMap(({ paragraphs }) =>
    paragraphs.filter((text) => text.startsWith('  mesh = 1')).map((text) => ['', 'toml', text]),
  )
  assert.ok(shown.length > 0)
  for (const [, language, text = ''] of [...blocks, ...shown]) {
    const parsedFile =
      language === 'json' ? parseJsonText('example.json', text) : parseToml('example.toml', text)
    const plan = planGraph(parsedFile, parseDescription(parsedFile), {
      attributes: [],
      system: 'x86_64-linux',
    })
    assert.ok(plan.derivations.length > 0)
    assert.deepEqual(graphLintHints(plan), [])
  }
})

test('docs: each command is in one group of the overview, and no synonym hides a command', () => {
  const names = COMMANDS.map(({ name }) => name)
  assert.deepEqual(COMMAND_GROUPS.flatMap(([, group]) => group).toSorted(), names.toSorted())
  for (const [synonym, name] of Object.entries(COMMAND_SYNONYMS)) {
    assert(names.includes(name), name)
    assert(!names.includes(synonym), synonym)
  }
})

/** Returns a command's subcommands, or undefined if its first operand can be something else. */
function verbsOf({ operands }: CommandSpec): readonly string[] | undefined {
  const verbs = operands
    .replaceAll(/\[[^\]]*\]/g, '')
    .split('|')
    .map((text) => /^ ?([a-z]+)\b/.exec(text)?.[1])
  return verbs.every((verb) => verb !== undefined) ? verbs : undefined
}

test('docs: every command mentioned in docs, help or hints exists', () => {
  const root = join(DOCS, '..')
  const named = /(?<=[`>"]|: )mesh ([a-z][a-z-]*)(?: ([a-z]+)\b)?(?= [A-Z$-]|[`'"<])/g
  let verbs = 0
  for (const path of globSync(['README.md', '{src,docs,contrib}/**/*.{ts,tsx,md,yml}'], {
    cwd: root,
  }))
    for (const [text, name = '', verb] of readFileSync(join(root, path), 'utf8').matchAll(named)) {
      const command = COMMANDS.find((one) => one.name === (COMMAND_SYNONYMS[name] ?? name))
      assert(command !== undefined, `${path}: ${text}`)
      const known = verb === undefined ? undefined : verbsOf(command)
      if (verb === undefined || known === undefined) continue
      assert(known.includes(verb), `${path}: ${text}`)
      verbs++
    }
  assert(verbs > 50, `${verbs} verbs were found`)
})
