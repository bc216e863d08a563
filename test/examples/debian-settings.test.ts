/** The settings, the versions and the published builds of examples/debian. dpkg orders the versions. @tools */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { hash } from 'node:crypto'
import {
  globSync,
  mkdirSync,
  mkdtempDisposableSync,
  readFileSync,
  utimesSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { basename, dirname, join, relative } from 'node:path'
import { test } from 'node:test'
import { Settings } from '../../examples/debian/settings.ts'
import { changesOf, versionEndings, versionsNotRising } from '../../examples/debian/versions.ts'
import { lacks } from '../support/needs.ts'

const PUBLISHED = join(import.meta.dirname, '../../examples/debian/published.pl')
/** `app` is built with `lib` both directly and through `tool`. */
const NEEDS: Record<string, string[]> = {
  lib: [],
  tool: ['lib'],
  app: ['tool', 'lib', 'base'],
  base: [],
}

function openCheckout(entries: unknown, patches: Record<string, string> = {}, modified = 0) {
  const top = mkdtempDisposableSync(join(tmpdir(), 'mesh-settings-'))
  const env = { SETTINGS: join(top.path, 'settings.json'), PATCHES: join(top.path, 'patches') }
  writeFileSync(env.SETTINGS, JSON.stringify(entries))
  mkdirSync(env.PATCHES)
  for (const [name, text] of Object.entries(patches)) {
    const file = join(env.PATCHES, name)
    mkdirSync(dirname(file), { recursive: true })
    writeFileSync(file, text)
    utimesSync(file, modified, modified)
  }
  return { env, [Symbol.dispose]: () => top.remove() }
}

function versionsOf(...files: Parameters<typeof openCheckout>): Map<string, string> {
  using checkout = openCheckout(...files)
  const settings = new Settings(checkout.env)
  const endingOf = versionEndings({
    revisionOf: (name) => settings.revisionOf(name),
    changesOf: (name) => changesOf(settings.of(name), ''),
    dependenciesOf: (name) => NEEDS[name] ?? [],
  })
  return new Map(Object.keys(NEEDS).map((name) => [name, `1+custom1${endingOf(name)}`]))
}

const notRising = (before: Map<string, string>, now: Map<string, string>): string[] =>
  versionsNotRising(
    Array.from(before, ([name, version]) => `Package: ${name}\nVersion: ${version}\n`).join('\n'),
    now,
  ).map((sentence) => sentence.replace(/ .*/, ''))

test('debian: a version follows the contents of patches and settings, and not times or limits', () => {
  const patched = versionsOf({}, { 'lib.patch': 'a' })
  assert.deepEqual(versionsOf({ lib: { memory: '1G' } }, { 'lib.patch': 'a' }, 1e9), patched)
  const all = [
    patched,
    versionsOf({}),
    versionsOf({}, { 'lib.patch': 'b' }),
    ...[{ options: 'nocheck' }, { env: { CC: 'clang' } }, { depends: 'clang' }].map((lib) =>
      versionsOf({ lib }),
    ),
  ]
  assert.deepEqual(
    Object.keys(NEEDS).map((name) => new Set(all.map((one) => one.get(name))).size),
    [6, 6, 6, 1],
  )
  const [ofTool, ofBase] = ['tool', 'base'].map((name) =>
    versionsOf({ [name]: { options: 'nocheck' } }),
  )
  assert.notEqual(ofTool?.get('app'), ofBase?.get('app'))
})

test('debian: a revision raises a package and its dependents', { skip: lacks('dpkg') }, () => {
  const plain = versionsOf({})
  const patched = versionsOf({ lib: { revision: 9 } }, { 'lib.patch': 'a' })
  const withdrawn = versionsOf({
    lib: { revision: 10 },
    app: { revision: 1 },
    '*': { revision: 2 },
  })
  assert.deepEqual(
    [...withdrawn.values()],
    ['1+custom1.r12', '1+custom1.r12', '1+custom1.r13', '1+custom1.r2'],
  )
  assert.deepEqual(notRising(plain, patched), [])
  assert.deepEqual(notRising(patched, withdrawn), [])
  const changed = versionsOf({ lib: { revision: 9 } }, { 'lib.patch': 'b' })
  assert.deepEqual(notRising(patched, changed), ['lib', 'tool', 'app'])
  assert.deepEqual(notRising(changed, patched), ['lib', 'tool', 'app'])
  assert.deepEqual(notRising(patched, plain), ['lib', 'tool', 'app'])
})

test(
  'debian: a failure replaces no published build by a lower one',
  { skip: lacks('dpkg') },
  () => {
    using top = mkdtempDisposableSync(join(tmpdir(), 'mesh-published-'))
    const cwd = top.path
    const write = (repository: string, versions: Record<string, string>): void => {
      const entries = Object.entries(versions).map(([name, version]) => {
        const [directory, file] = [`pool/${name[0]}/${name}`, `${name}_${version}.dsc`]
        mkdirSync(join(cwd, repository, directory), { recursive: true })
        writeFileSync(join(cwd, repository, directory, file), repository)
        return `Package: ${name}\nVersion: ${version}\nDirectory: ${directory}\nChecksums-Sha256:\n ${hash('sha256', repository)} 3 ${file}\n\n`
      })
      writeFileSync(join(cwd, repository, 'Sources'), entries.join(''))
      writeFileSync(join(cwd, repository, 'Packages'), '')
    }
    const merge = () => execFileSync('perl', [PUBLISHED, 'old', 'new'], { cwd, stdio: 'pipe' })
    write('old', { lib: '1', tool: '1', app: '1', withdrawn: '1' })
    write('new', { tool: '1~archive.0a', app: '2~archive.0a' })
    writeFileSync(
      join(cwd, 'new/INCOMPLETE'),
      'lib: not built\ntool: built against\napp: built against\n',
    )
    merge()
    const files = ['app_2~archive.0a.dsc', 'lib_1.dsc', 'tool_1.dsc']
    const index = readFileSync(join(cwd, 'new/Sources'), 'utf8')
    assert.deepEqual(index.match(/\S+\.dsc/g), files)
    assert.deepEqual(
      globSync('new/pool/*/*/*', { cwd })
        .map((file) => basename(file))
        .toSorted(),
      files,
    )
    assert.deepEqual(versionsNotRising(index, new Map([['app', '2']])), [])
    write('new', { withdrawn: '1' })
    assert.throws(merge, /withdrawn_1\.dsc is published with other contents/)
  },
)

test("debian: a package's settings add to the common ones, and what is unused is named", () => {
  using checkout = openCheckout(
    {
      '*': {
        options: 'nodoc parallel=4',
        env: { CC: 'gcc', A: 'a' },
        depends: 'one',
        timeout: '1h',
      },
      lib: { options: 'parallel=1', env: { CC: 'clang' }, depends: 'two' },
      absent: {},
    },
    { 'lib/2.patch': '', 'lib/1.patch': '', 'lib/3.diff': '', 'absent.patch': '' },
  )
  const { env } = checkout
  const settings = new Settings({
    ...env,
    DEB_BUILD_OPTIONS: 'nocheck',
    DEB_CFLAGS_APPEND: '-O3',
    CXX: 'c++',
  })
  const { patches, ...rest } = settings.of('lib')
  assert.deepEqual(
    patches.map((file) => relative(env.PATCHES, file)),
    ['lib/1.patch', 'lib/2.patch'],
  )
  assert.deepEqual(rest, {
    options: 'nocheck nodoc parallel=1',
    parallel: 1,
    env: { A: 'a', CC: 'clang', DEB_CFLAGS_APPEND: '-O3' },
    depends: 'one, two',
    timeout: '1h',
  })
  assert.match(
    settings.unusedBy(new Set(['lib'])).join('\n'),
    /^.*absent\.patch is not applied.*\n.*3\.diff is not applied.*\n.*settings of absent.*\n.*your CXX.*$/,
  )
})

test('debian: a wrong setting is an error that names it', () => {
  for (const [entries, message] of [
    [[], /expected an object/],
    [{ lib: 1 }, /lib is 1: expected an object/],
    [{ lib: { option: '' } }, /lib has the key "option": known are revision, options/],
    [{ lib: { revision: '2' } }, /lib\.revision is "2": expected a whole number/],
    [{ lib: { env: { DEB_BUILD_OPTIONS: '' } } }, /lib\.env is .* other than DEB_BUILD_OPTIONS/],
    [{ lib: { options: 'parallel=0' } }, /options of lib have parallel=0/],
  ] as const)
    assert.throws(() => versionsOf(entries), message)
  using checkout = openCheckout({})
  writeFileSync(checkout.env.SETTINGS, '{"a": {"options": "}"}, "b": {"options": ""}, "a": {}}')
  assert.throws(() => new Settings(checkout.env), /the key "a" occurs twice/)
})
