/** examples/debian with Debian's own packages, from nginx. The benchmark `debian` builds 20 of them on several hosts. */
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { mkdirSync, readdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { startNginx } from '../../bench/support/nginx.ts'
import { breakCycles } from '../../examples/debian/cycles.ts'
import { lastJson, openCluster } from '../../scripts/cluster.ts'
import { Submitted } from '../../scripts/small-mesh.ts'
import { DEBIAN_MIRROR, lacks } from '../support/needs.ts'
import { PROGRAMS } from '../support/programs.ts'

const GRAPH = join(import.meta.dirname, '../../examples/debian/graph.ts')
const PATCHES = join(import.meta.dirname, '../fixtures/debian-patches')

/** Writes a source package with an empty binary one. That of the name `broken` needs a package that does not exist. */
function writePackage(directory: string, name: string) {
  const files = {
    control: `Source: ${name}\nMaintainer: Test <test@localhost>\nBuild-Depends: debhelper-compat (= 13)${name === 'broken' ? ', no-such-package' : ''}\n\nPackage: ${name}\nArchitecture: all\nDescription: empty\n`,
    changelog: `${name} (1~rc1) unstable; urgency=low\n\n  * First.\n\n -- Test <test@localhost>  Sat, 01 Jan 2000 00:00:00 +0000\n`,
    rules: '#!/usr/bin/make -f\n%:\n\tdh $@\n',
  }
  mkdirSync(join(directory, 'debian'), { recursive: true })
  for (const [file, text] of Object.entries(files))
    writeFileSync(join(directory, 'debian', file), text, { mode: file === 'rules' ? 0o755 : 0o644 })
}

test('debian: a cycle is broken at its last dependency, and named once', () => {
  const needs: Record<string, string[]> = { a: ['b', 'c'], b: ['c'], c: ['a', 'a'], d: ['d'] }
  const { kept, dropped } = breakCycles(Object.keys(needs), (name) => needs[name] ?? [])
  assert.deepEqual(
    [...kept].map(([name, own]) => [name, ...own].join('')),
    ['c', 'bc', 'abc', 'd'],
  )
  assert.deepEqual(dropped, [
    ['c', 'a'],
    ['d', 'd'],
  ])
})

test(
  'debian: a library and its dependent are rebuilt @tools',
  { skip: lacks('a Debian mirror', 'nginx', 'dpkg', 'cc', '/usr/lib/python3/dist-packages/apt') },
  async (context) => {
    await using cluster = await openCluster('mesh-debian', { programs: PROGRAMS })
    const cwd = cluster.directory
    await using nginx = await startNginx({
      program: 'nginx',
      directory: DEBIAN_MIRROR,
      scratch: join(cwd, 'nginx'),
    })
    const node = await cluster.start({ name: 'alone', role: 'root,worker,store', cpus: 2 })
    const submit = (env: Record<string, string>, ...args: string[]) =>
      cluster.mesh(node, ['submit', GRAPH, '--progress', 'quiet', ...args], {
        cwd,
        env: { MIRROR: nginx.url, XDG_CACHE_HOME: cwd, PACKAGES: 'tinycdb dbskkd-cdb', ...env },
      })
    const build = async (env: Record<string, string>) => {
      const ended = await submit(env, '--json')
      assert.equal(ended.code, 0, ended.stdout + ended.stderr)
      return Submitted.parse(lastJson(ended)).jobs.built
    }
    /** Lets apt download the packages from the result, and runs a script among their files. */
    const withResult = (script: string) =>
      execSync(
        `set -e; rm -rf apt; mkdir -p apt/lists; cd apt; export APT_CONFIG=$PWD/config
      echo "Dir::Etc $PWD; Dir::State $PWD; Dir::Cache $PWD; Dir::State::status /dev/null;" >config
      echo 'deb [trusted=yes] copy:${cwd}/result/repository ./' >sources.list
      apt-get -qq update; apt-get -qq download tinycdb libcdb1 dbskkd-cdb
      for deb in *.deb; do dpkg-deb -x $deb .; done
      export LD_LIBRARY_PATH=$(dirname $(find usr -name libcdb.so.1)); ${script}`,
        { cwd, encoding: 'utf8', stdio: 'pipe' },
      )
    const COUNT_MARKS = `grep -c 'patched header' usr/sbin/dbskkd-cdb || true`

    await context.test('apt reads the repository, and the programs run', async () => {
      await build({})
      assert.equal(
        withResult('echo key value | usr/bin/cdb -cm db; usr/bin/cdb -q db key'),
        'value',
      )
      assert.equal(withResult(COUNT_MARKS), '0\n')
    })
    await context.test('a patch reaches the dependent, and the root is a cache hit', async () => {
      assert.equal(await build({ PATCHES }), 3)
      assert.equal(withResult(COUNT_MARKS), '1\n')
      assert.match(
        withResult('ls *.deb'),
        /^dbskkd-cdb_\S+\+custom1_.*^tinycdb_0.78\+custom1.\d{14}_/ms,
      )
    })
    await context.test('own packages are delivered, although another one fails', async () => {
      for (const name of ['own', 'packed', 'broken']) writePackage(join(cwd, name), name)
      execSync('dpkg-source --build packed', { cwd, stdio: 'pipe' })
      const PACKAGES = './own packed_1~rc1.dsc ./broken'
      const { code, stderr } = await submit({ PACKAGES }, '--keep-going')
      assert.equal(code, 1, stderr)
      assert.match(stderr, /incomplete repository/)
      assert.deepEqual(readdirSync(join(cwd, 'result/repository')).toSorted(), [
        ...['INCOMPLETE', 'Packages', 'Release', 'own_1~rc1_all.deb', 'packed_1~rc1_all.deb'],
      ])
    })
    await context.test('an unknown package is named', async () => {
      const { code, stderr } = await submit({ PACKAGES: 'libcdb1' })
      assert.equal(code, 2)
      assert.match(stderr, /Unable to find a source package for libcdb1/)
    })
    await context.test('a file that the mirror lacks is named', async () => {
      const { code, stderr } = await submit({ PACKAGES: 'sensible-utils' })
      assert.equal(code, 75)
      assert.match(stderr, /MESH0504.*\/pool\/main\/\S+: HTTP status 404/)
    })
  },
)
