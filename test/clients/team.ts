/**
 * Four hosts get the Debian package's files and only the lines that the README and mesh print. A laptop builds redis,
 * ripgrep and a graph, and then sleeps, moves and goes offline during builds. Needs root; downloads redis from Debian.
 */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { globSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { cleanEnv, openCluster } from '../../scripts/cluster.ts'
import { openLan } from '../../scripts/lan.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { quoteIfNeeded } from '../../src/base/quote.ts'
import { NodeView } from '../../src/wire/api/api.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { projectDirectory, succeeds } from '../e2e/compiles.ts'
import { Desk, until } from '../e2e/meshes.ts'
import { lacks, NEWER_RUST } from '../support/needs.ts'
import { checkOutRipgrep } from '../support/rust-projects.ts'

const CHECKOUT = join(import.meta.dirname, '../..')
const [ROOT, ONE, TWO, LAPTOP] = [0, 1, 2, 3]
const MB = 1e6
const WAIT_MS = 900_000
const GRAPH = `mesh = 1\n${['a', 'b', 'c', 'd']
  .map(
    (name) => `[derivation.${name}]
builder = "/bin/sh"
args = ["-c", 'sleep 10; sha256sum < $big > $out # ${name}']
inputs.big = { path = "./big" }
`,
  )
  .join('')}`

/** The macro changes the cache keys, but no object. */
const redis = (
  prefix: string,
  macro: string,
): string => `rm -rf work && cp -a redis work && cd work &&
  ${prefix} -s MALLOC=libc OPTIMIZATION=-O0 SOURCE_DATE_EPOCH=1 CFLAGS=-D${macro} >/dev/null &&
  find . -name '*.o' -o -name redis-server | sort | xargs sha256sum`
const ripgrep = (prefix: string, debug: number): string => `cd ripgrep && rm -rf target &&
  CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=${debug} ${prefix} build -q &&
  find target -name '*.rlib' -o -name rg -type f | sort | xargs sha256sum`

test(
  'a team sets mesh up as the README says',
  { skip: lacks('ip', 'dpkg', 'a newer Rust', 'Rust projects') },
  async (t) => {
    using top = projectDirectory()
    const home = {
      directory: top.path,
      env: { PATH: cleanEnv()['PATH'] ?? '', HOME: top.path, XDG_RUNTIME_DIR: top.path },
    }
    await succeeds(
      { ...home, env: { ...process.env, MESH_PACKAGE_LEVEL: '0' } },
      `${process.execPath} ${CHECKOUT}/scripts/debian-package.ts . && dpkg-deb -x mesh_*.deb package && ${CHECKOUT}/bench/redis/fetch.sh .`,
    )
    checkOutRipgrep(join(top.path, 'ripgrep'))
    const programs = join(top.path, 'package/usr/bin')
    using lan = openLan({ hosts: 4, mbitPerS: 1000 })
    await using cluster = await openCluster('mesh-team', { programs })
    using _ = { [Symbol.dispose]: () => lan.signal(LAPTOP, 'SIGKILL') }
    const root = await startRoot(cluster, { name: 'root', within: lan.at(ROOT) })
    const laptop = await joinHost(cluster, root, {
      name: 'laptop',
      role: 'client',
      within: lan.at(LAPTOP),
    })
    await joinHost(cluster, root, { name: 'one', within: lan.at(ONE) })
    await joinHost(cluster, root, { name: 'two', within: lan.at(TWO) })
    using atRoot = new Desk(root)
    await atRoot.untilReady('one', 'two', 'laptop')
    assert.equal((await cluster.mesh(root, ['drain', 'root'])).code, 0)

    const atLaptop = async (script: string): Promise<string> => {
      const env = {
        PATH: `${programs}:${NEWER_RUST}/bin:/usr/bin:/bin`,
        MESH_DATA: laptop.directory,
      }
      const { stdout, stderr } = await succeeds(
        home,
        [...lan.at(LAPTOP), 'sh', '-c', script].map(quoteIfNeeded).join(' '),
        env,
      )
      console.log(
        stderr.match(/^mesh.*/gm)?.join('\n') ?? '',
        `\nthe root has sent ${lan.sentBytes(ROOT)} bytes`,
      )
      return stdout
    }
    const submitGraph = async (): Promise<void> => {
      const input = randomBytes(50 * MB)
      writeFileSync(join(top.path, 'big'), input)
      writeFileSync(join(top.path, 'graph.mesh.toml'), GRAPH)
      assert.equal(
        await atLaptop('mesh submit graph.mesh.toml >&2 && cat result/?'),
        `${sha256(input)}  -\n`.repeat(4),
      )
    }
    const objects = await atLaptop(redis('make -j2', 'ALONE'))

    await t.test('the root sends less than 5 MB', async () => {
      const crates = await atLaptop(ripgrep('cargo', 2))
      assert.equal(await atLaptop(redis('mesh make -j', 'CALM')), objects)
      assert(((await atRoot.request())?.counts.built ?? 0) > 50)
      // All hosts share this machine's CPUs, so local compiles would end before the workers have the compiler.
      assert.equal(await atLaptop(ripgrep('MESH_CC_LOCAL_CPUS=0 mesh with -- cargo', 2)), crates)
      assert(((await atRoot.request())?.counts.built ?? 0) > 10)
      await submitGraph()
      assert(lan.sentBytes(ROOT) < 5 * MB, `${lan.sentBytes(ROOT)} bytes`)
      assert.doesNotMatch(await atLaptop('mesh status'), /^!/m)
      assert.match(
        await atLaptop(`curl -s ${lan.address(ROOT)}:7420/metrics`),
        /^mesh_relayed_bytes_total 0$/m,
      )
    })

    let address = LAPTOP
    const faults = {
      async sleeps() {
        lan.signal(LAPTOP, 'SIGSTOP')
        lan.unplug(LAPTOP)
        await until(
          'the root to give the laptop up',
          async () =>
            (await atRoot.ask(NodeView.array(), '/api/nodes'))?.find(
              ({ name, state }) => name === 'laptop' && state === 'lost',
            ),
          WAIT_MS,
        )
        lan.plug(LAPTOP, ++address)
        lan.signal(LAPTOP, 'SIGCONT')
      },
      async moves() {
        lan.unplug(LAPTOP)
        lan.plug(LAPTOP, ++address)
      },
      leaves: async () => lan.unplug(LAPTOP),
    }
    const untilFiles = (pattern: string, count: number): Promise<unknown> =>
      until(
        `${count} times ${pattern}`,
        async () => globSync(pattern, { cwd: top.path }).length >= count || undefined,
        WAIT_MS,
      )

    await t.test('the laptop sleeps during a graph', async () => {
      await Promise.all([
        submitGraph(),
        atRoot.untilJob('a', 'building').then(() => faults.sleeps()),
      ])
    })
    for (const [name, fault] of Object.entries(faults))
      await t.test(`the laptop ${name} during make`, async () => {
        await succeeds(home, 'rm -r work')
        const [built] = await Promise.all([
          atLaptop(redis('mesh make -j', name.toUpperCase())),
          untilFiles('work/src/*.o', 10).then(fault),
        ])
        assert.equal(built, objects)
      })
    await t.test('the laptop moves, sleeps and leaves during cargo', async () => {
      await faults.moves()
      const crates = await atLaptop(`${ripgrep('cargo', 0)} && rm -r target`)
      await atRoot.untilReady('laptop')
      const disturb = async (): Promise<void> => {
        for (const [at, name] of (['moves', 'sleeps', 'leaves'] as const).entries()) {
          await untilFiles('ripgrep/target/**/*.rlib', 3 + 7 * at)
          await faults[name]()
        }
      }
      const [built] = await Promise.all([atLaptop(ripgrep('mesh with -- cargo', 0)), disturb()])
      assert.equal(built, crates)
    })
  },
)
