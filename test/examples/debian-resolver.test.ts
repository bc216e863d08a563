/** The build dependencies that examples/debian resolves in a small archive, beside those of apt-get and dpkg. @tools */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { Apt } from '../../examples/debian/apt.ts'
import { lacks } from '../support/needs.ts'

const ARCHIVE: Record<string, string> = {
  apt: '',
  'apt-utils': '',
  'build-essential': '',
  debhelper: '',
  fakeroot: '',
  one: '',
  two: '',
  'base-files': 'Essential: yes\nDepends: mawk | awk\n',
  mawk: 'Provides: awk\n',
  gawk: 'Provides: awk\n',
  'only-awk': 'Provides: awk\nConflicts: mawk\n',
  exim: 'Provides: mta\n',
  postfix: 'Provides: mta\n',
  either: 'Depends: one | two\n',
  enemy: 'Conflicts: one\n',
  broken: 'Depends: absent\n',
}
const paragraphsOf = (names: readonly string[], more: string): string =>
  names
    .map(
      (name) =>
        `Package: ${name}\nVersion: 1\nArchitecture: all\nMaintainer: x\nDescription: x\n${ARCHIVE[name]}${more}\n\n`,
    )
    .join('')

const needing = (depends: string, conflicts = ''): string =>
  `Source: own\nBuild-Depends: ${depends}\nBuild-Conflicts: ${conflicts}\n`

/** The start of a control file, and what to install. `NAME-` is removed from the root. */
const CASES: readonly (readonly [control: string, expected: string, oracle?: 'only dpkg'])[] = [
  [needing('one,\n# gawk,\n two'), 'one two'],
  ['Source: own\n# A comment\nBuild-Depends: one\n', 'one'],
  [`# A comment\n${needing('one')}`, 'one'],
  [`\n# A comment\n\n${needing('one')}`, 'one'],
  [needing('one,\n# debhelper, by Andr\xe9\n\ttwo,'), 'one two'],
  ['source: own\nbuild-depends: one\nBUILD-DEPENDS-INDEP: two\n', 'one two'],
  [needing('one,\n two').replaceAll('\n', '\r\n'), 'one two'],
  [needing('one, ,\n , two'), 'one two', 'only dpkg'],
  [
    `${needing('one')} \nPackage: other\nArchitecture: all\nBuild-Depends: two\n`,
    'one',
    'only dpkg',
  ],
  [needing('one <!nocheck>, two <nocheck>, gawk | exim [hurd-any]'), 'gawk one'],
  [needing('one:hurd-i386 | two'), 'two'],
  [needing('one | two', 'one'), 'two'],
  [needing('one | two', 'one (<< 1), one [hurd-any], one <nocheck>'), 'one'],
  [`${needing('one | two')}Build-Conflicts-Indep: one\n`, 'two'],
  [needing('either', 'one'), 'either two'],
  [needing('mta', 'exim'), 'postfix'],
  [needing('mta', 'postfix'), 'exim'],
  [needing('exim | one', 'mta'), 'one'],
  [needing('enemy, one | two'), 'enemy two'],
  [needing('broken | two'), 'two'],
  [needing('gawk', 'mawk'), 'gawk mawk-'],
  [needing('only-awk'), 'only-awk mawk-'],
]

test(
  'debian: build dependencies',
  { skip: lacks('dpkg-checkbuilddeps', '/usr/lib/python3/dist-packages/apt') },
  async (context) => {
    using top = mkdtempDisposableSync(join(tmpdir(), 'mesh-resolver-'))
    const write = (name: string, text: string): string => {
      const path = join(top.path, name)
      mkdirSync(dirname(path), { recursive: true })
      writeFileSync(path, text, 'latin1')
      return path
    }
    const writeControl = (name: string | number, start: string): string =>
      write(`${name}/debian/control`, `${start}\nPackage: own\nArchitecture: all\n`)
    const writeStatus = (names: readonly string[]): string =>
      write('status', paragraphsOf(names, 'Status: install ok installed'))
    const sha256 = '0'.repeat(64)
    write(
      'archive/Packages',
      paragraphsOf(Object.keys(ARCHIVE), `Filename: x.deb\nSize: 1\nSHA256: ${sha256}`),
    )
    write(
      'archive/Sources',
      `Package: tested\nVersion: 1\nDirectory: .\nBuild-Depends: one <!nocheck>, two <nodoc>\nChecksums-Sha256:\n ${sha256} 1 x.dsc\n`,
    )
    const apt = new Apt([`[trusted=yes] copy:${top.path}/archive ./`], top.path)
    apt.update()
    const run = (program: string, ...args: string[]): string =>
      execFileSync(program, args, {
        cwd: top.path,
        env: { PATH: process.env['PATH'], APT_CONFIG: apt.configuration },
        encoding: 'utf8',
        stdio: 'pipe',
      })

    await context.test('they are those of apt-get, and satisfy dpkg', () => {
      const paths = CASES.map(([control], at) => writeControl(at, control))
      const { sources, roots } = apt.resolve(paths)
      for (const [at, [control, expected, oracle]] of CASES.entries()) {
        const {
          name,
          root,
          packages,
          removed = [],
          problem,
        } = sources[paths[at] ?? ''] ?? assert.fail()
        const changes = [...packages, ...removed.map((one) => `${one}-`)]
        assert.deepEqual(
          [control, name, root, problem ?? changes.join(' ')],
          [control, 'own', 'plain', expected],
        )
        writeStatus([...roots.plain.filter((one) => !removed.includes(one)), ...packages])
        run('dpkg-checkbuilddeps', '--admindir=.', `${at}/debian/control`)
        if (oracle === 'only dpkg') continue
        const status = `-oDir::State::status=${writeStatus(roots.plain)}`
        const ofApt = run('apt-get', '-s', status, 'build-dep', `./${at}`)
          .matchAll(/^(Inst|Remv) (\S+)/gm)
          .map(([, action, one]) => (action === 'Inst' ? one : `${one}-`))
        assert.deepEqual(new Set(ofApt), new Set(changes), control)
      }
    })
    await context.test('a conflict without a solution is the problem of that package', () => {
      const path = writeControl('unsolved', needing('either', 'one, two'))
      assert.match(
        apt.resolve([path]).sources[path]?.problem ?? '',
        /either.*Depends|Depends: either/,
      )
    })
    await context.test('a malformed control file is named', () => {
      for (const start of ['Build-Depends: one\n', needing('one,\ntwo')])
        assert.throws(
          () => apt.resolve([writeControl('bad', start)]),
          /bad\/debian\/control: (?:the first paragraph has no field Source|expected a field, and found 'two')$/,
        )
    })
    await context.test('further dependencies are those of their package, or of all', () => {
      assert.deepEqual(
        [{ tested: 'gawk' }, { other: 'gawk', '*': 'exim' }].map(
          (depends) => apt.resolve(['tested'], 'nocheck', depends).sources['tested']?.packages,
        ),
        [['gawk'], ['exim']],
      )
    })
    await context.test('the answer for some build profiles is not used for others', () => {
      assert.deepEqual(
        ['nocheck nodoc', ''].map(
          (profiles) => apt.resolve(['tested'], profiles).sources['tested']?.packages,
        ),
        [['two'], ['one']],
      )
    })
  },
)
