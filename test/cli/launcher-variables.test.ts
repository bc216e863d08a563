/** The scripts that start mesh change none of the user's variables, and a generator sees exactly those. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readdirSync, readFileSync, rmSync, symlinkSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { test } from 'node:test'
import { NODEJS_BINARY_PATHS, UNBUNDLED_PACKAGES } from '../../src/install/installation.ts'
import { packSelfExtractingFile } from '../../src/install/single-file.ts'
import { MESH } from '../support/programs.ts'
import { Workplace } from './mesh-process.ts'

type Env = Readonly<Record<string, string>>

const ROOT = join(import.meta.dirname, '../..')
const PROGRAMS = readdirSync(join(ROOT, 'bin'))
const SCRIPTS = [...PROGRAMS.map((name) => `bin/${name}`), 'src/install/single-file.sh']
const RESERVED = /^(?:_mesh_|MESH_)/
const PRINT = 'console.log(JSON.stringify(process.env))'

/** Sets every word of the scripts as a variable, so that no form of assignment is missed. */
function environmentIn(place: Workplace): Env {
  const words = SCRIPTS.flatMap(
    (path) => readFileSync(join(ROOT, path), 'utf8').match(/\b[A-Za-z_]\w*/g) ?? [],
  )
  const names = [...words, 'IFS'].filter((name) => !RESERVED.test(name))
  return {
    ...Object.fromEntries(names.map((name) => [name, `the user's ${name}`])),
    ...place.env,
    PATH: `${dirname(process.execPath)}:${place.env['PATH']}`,
    XDG_CACHE_HOME: join(place.directory, 'cache'),
    NODE_COMPILE_CACHE: join(place.directory, 'compiled'),
    MESH_PROGRAMS: join(place.directory, 'programs'),
  }
}

const printedBy = (place: Workplace, env: Env, program: string, ...args: string[]): Env =>
  JSON.parse(execFileSync(program, args, { cwd: place.directory, env, encoding: 'utf8' }))

/** Returns the names whose values differ from those that a shell passes on by itself. */
function changedBy(place: Workplace, program: string, ...args: string[]): string[] {
  const env = environmentIn(place)
  const plain = printedBy(place, env, '/bin/sh', '-c', 'exec "$0" -e "$1"', process.execPath, PRINT)
  const seen = printedBy(place, env, program, ...args)
  return Object.keys({ ...plain, ...seen }).filter(
    (name) => !RESERVED.test(name) && plain[name] !== seen[name],
  )
}

/** Creates a package whose programs print their environment. */
function openPackage(): Workplace {
  const place = new Workplace()
  for (const name of PROGRAMS) {
    const path = place.write(`bin/${name}`, readFileSync(join(ROOT, 'bin', name)), 0o755)
    symlinkSync(path, join(place.directory, name))
  }
  for (const path of Object.values(NODEJS_BINARY_PATHS))
    place.write(path, `#!/bin/sh\nexec '${process.execPath}' "$@"\n`, 0o755)
  for (const part of ['cli', 'node']) place.write(`dist/${part}/main.js`, PRINT)
  for (const directory of ['.', ...UNBUNDLED_PACKAGES.map((name) => `node_modules/${name}`)])
    place.write(`${directory}/package.json`, '{}')
  return place
}

for (const name of PROGRAMS)
  test(`launcher: ${name} changes no variable, with its own Node or the machine's`, () => {
    using place = openPackage()
    const link = join(place.directory, name)
    assert.deepEqual(changedBy(place, link, 'make'), [])
    rmSync(join(place.directory, 'node_modules'), { recursive: true })
    assert.deepEqual(changedBy(place, link, 'make'), [])
  })

test('launcher: the single file changes no variable, when it unpacks and afterwards', async () => {
  using place = openPackage()
  const arch = process.arch === 'arm64' ? 'arm64' : 'x64'
  const node = join(place.directory, NODEJS_BINARY_PATHS[arch])
  const packed = await packSelfExtractingFile(place.directory, { arch, version: '1', node })
  const file = place.write('single', await buffer(packed), 0o755)
  for (const name of PROGRAMS) assert.deepEqual(changedBy(place, file, name, 'make'), [], name)
})

test("launcher: a generator sees exactly the user's environment", () => {
  using place = new Workplace()
  place.write(
    'graph.mjs',
    `import { writeSync } from 'node:fs'
    writeSync(1, JSON.stringify(process.env))
    process.exit(0)`,
  )
  const { NODE_COMPILE_CACHE: _, MALLOC_ARENA_MAX: __, ...others } = environmentIn(place)
  const env = { ...others, 'a-b': 'no name for a shell', OPTIND: '7' }
  assert.deepEqual(printedBy(place, env, MESH, 'submit', 'graph.mjs'), env)
  // This one starts Node without the C client.
  using bare = openPackage()
  const main = join(ROOT, 'src/cli/main.ts')
  bare.write('dist/cli/main.js', `import(${JSON.stringify(main)})`)
  assert.deepEqual(printedBy(place, env, join(bare.directory, 'mesh'), 'graph', 'graph.mjs'), env)
})
