/** Gives the same builders to Nix, to guix-daemon and to mesh. The manual must list each difference, and no other. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { hash } from 'node:crypto'
import {
  chmodSync,
  copyFileSync,
  mkdirSync,
  readFileSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs'
import { dirname, join } from 'node:path'
import { test } from 'node:test'
import { startGuix } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { MESH } from '../../support/programs.ts'
import { openMesh, submitted } from '../meshes.ts'

const PROBE = join(import.meta.dirname, 'probe')
const MANUAL = join(import.meta.dirname, '../../../docs/nix-sandbox.md')
const NIX = `--option sandbox true --option substitute false --option build-users-group guixbuild --option build-dir /var/empty`

/** Each daemon runs with the limit of open files that its systemd service has, if this machine allows as many. */
const DAEMONS = {
  Nix: {
    instantiate: `nix-instantiate ${PROBE}/cases.nix --argstr directory "$directory"`,
    build: `ulimit -n 1048576 || ulimit -n $(ulimit -Hn)
      nix-store -r ${NIX} --cores 1 --option sandbox-paths "/bin/sh=$directory/tools/bin/busybox" "$drv"`,
  },
  Guix: {
    instantiate: `guix repl -- ${PROBE}/cases.scm "$directory"`,
    build: 'guix build --cores=1 "$drv"',
  },
} as const
type Daemon = keyof typeof DAEMONS

interface Case {
  readonly name: string
  readonly script: string
  readonly env?: Readonly<Record<string, string>>
  /** The content of a fixed output, in which `HASH` stands for that of the input `$first`. */
  readonly fixed?: string
  readonly builtBy: readonly Daemon[]
}

const CASES: readonly Case[] = [
  { name: 'setuid', script: 'echo > $out; chmod 6755 $out; [ -u $out ]', builtBy: ['Guix'] },
  { name: 'writable', script: 'mkdir -m 775 $out', builtBy: [] },
  {
    name: 'unknown-output',
    script: 'echo > $out',
    env: { disallowedReferences: 'dev' },
    builtBy: [],
  },
  {
    name: 'fixed-with-reference',
    script: 'basename $first | cut -c-32 > $out',
    fixed: 'HASH\n',
    builtBy: ['Guix'],
  },
  {
    name: 'variables',
    script: 'env | grep -v CORES | cut -d= -f1 | sort > $out',
    env: { passAsFile: 'text', text: 'text' },
    builtBy: ['Nix', 'Guix'],
  },
  {
    name: 'fixed-variables',
    script: 'echo $NIX_OUTPUT_CHECKED > $out',
    fixed: '1\n',
    builtBy: ['Nix'],
  },
  {
    name: 'merged',
    script:
      'mkdir $out; cp -a $left $right $first $second $out 2>/dev/null; chmod -R u+w $out; cd $out; echo >> ${left##*/}/small; wc -c */small *first *second > sizes',
    builtBy: ['Nix', 'Guix'],
  },
  {
    name: 'shell',
    script: '/bin/sh -c "readlink -f /bin/sh" > $out',
    builtBy: ['Nix'],
  },
]

function writeSources(directory: string): void {
  for (const name of ['tools/bin', 'tree']) mkdirSync(join(directory, name), { recursive: true })
  const bin = join(directory, 'tools/bin')
  execFileSync('cc', [
    '-static',
    '-Wall',
    '-Werror',
    '-o',
    join(bin, 'probe'),
    join(PROBE, 'probe.c'),
  ])
  copyFileSync('/bin/busybox', join(bin, 'busybox'))
  symlinkSync('busybox', join(bin, 'sh'))
  const large = 'large\n'.repeat(400_000)
  const files = {
    only: 'only\n',
    small: 'small\n',
    'small-twin': 'small\n',
    large,
    'large-twin': large,
  }
  for (const [name, text] of Object.entries(files))
    writeFileSync(join(directory, 'tree', name), text)
}

function writeCases(directory: string, hashOfFirst: string): void {
  const probe = { name: 'probe', builder: 'probe', args: [], env: {}, sha256: '' }
  const scripts = CASES.map(({ name, script, env = {}, fixed }) => ({
    name,
    builder: 'sh',
    args: [
      '-ec',
      `PATH=$PWD/bin; $tools/bin/busybox mkdir bin; $tools/bin/busybox --install -s bin; ${script}`,
    ],
    env,
    sha256: fixed === undefined ? '' : hash('sha256', fixed.replace('HASH', hashOfFirst)),
  }))
  writeFileSync(join(directory, 'cases.json'), JSON.stringify([probe, ...scripts]))
}

const factsOf = (text: string): Map<string, string> =>
  new Map(text.matchAll(/^(.+?): (.*)$/gm).map(([, name = '', value = '']) => [name, value]))

/** Returns the facts that the manual's table of differences lists for a daemon, with a reason. */
function listedFor(daemon: Daemon | 'a root worker'): string[] {
  const [, section = ''] = readFileSync(MANUAL, 'utf8').split(/^## Differences$/m)
  return section.split('\n').flatMap((line) => {
    const [, facts = '', daemons = '', difference = '', reason = ''] = line.split('|')
    if (!daemons.includes(daemon) || difference.trim() === '' || reason.trim() === '') return []
    return [...facts.matchAll(/`([^`]+)`/g)].map(([, name = '']) => name)
  })
}

function assertDifferences(
  expected: Map<string, string>,
  found: Map<string, string>,
  listed: string[],
): void {
  const differing = [...new Set([...expected.keys(), ...found.keys()])].filter(
    (name) => name !== '$NIX_BUILD_CORES' && expected.get(name) !== found.get(name),
  )
  const lines = differing.map((name) => `${name}: ${expected.get(name)}; mesh: ${found.get(name)}`)
  assert.deepEqual(differing.toSorted(), listed.toSorted(), lines.join('\n'))
}

test(
  'nix: builders see what their own daemon shows them',
  { skip: lacks('a userland with Guix', '/bin/busybox') },
  async (t) => {
    await using mesh = await openMesh(t)
    const directory = join(mesh.directory, 'sources')
    writeSources(directory)
    const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
    chmodSync(mesh.directory, 0o777)
    const asUser =
      'chown -R 65534:65534 "$0"/plain; HOME=$0 exec setpriv --reuid=65534 --regid=65534 --groups=24,100 "$@"'
    const within = ['sh', '-c', asUser, mesh.directory]
    const plain = await mesh.start({ name: 'plain', role: 'root,worker,store', within })
    const results = join(mesh.directory, 'results')
    await using machine = await startGuix({
      root: join(mesh.directory, 'machine'),
      shared: [mesh.directory],
      within: ['prlimit', '--nofile=1024:'],
    })
    const env = {
      PATH: `${dirname(process.execPath)}:/usr/bin`,
      MESH_WARM: '0',
      MESH_SOCKET: node.file.socket,
      NIX_CONFIG: 'substitute = false',
      GUIX_BUILD_OPTIONS: '--no-substitutes',
    }

    await t.test('an impure derivation is refused with its own hint', async () => {
      const expression = 'derivation { name = "a"; system = "x"; builder = "/b"; __impure = true; }'
      const instantiate = `nix-instantiate --extra-experimental-features 'impure-derivations ca-derivations' -E '${expression}'`
      const { stderr } = await machine.run(`${MESH} submit $(${instantiate})`, env)
      assert.match(stderr, /MESH0203[^]*remove __impure/)
    })

    for (const daemon of ['Nix', 'Guix'] as const) {
      const { instantiate, build } = DAEMONS[daemon]
      const derivations = async (hashOfFirst: string): Promise<string[]> => {
        writeCases(directory, hashOfFirst)
        return (await machine.output(instantiate, { directory })).trim().split('\n')
      }
      const [probe = ''] = await derivations('')
      const [first = ''] = /\w{32}(?=-first)/.exec(readFileSync(machine.root + probe, 'utf8')) ?? []
      const [, ...drvs] = await derivations(first)
      // mesh builds first, so that it cannot take an output from the local store.
      const submit = await machine.run(
        `${MESH} submit -k --json -o "$to" ${probe} ${drvs.join(' ')}`,
        {
          ...env,
          to: join(results, daemon),
        },
      )
      const { failures } = submitted(submit)
      const ofPlain = {
        ...env,
        MESH_SOCKET: plain.file.socket,
        to: join(results, `plain-${daemon}`),
      }
      await machine.output(`${MESH} submit -o "$to" ${probe}`, ofPlain)
      const found = factsOf(readFileSync(join(results, daemon, 'probe'), 'utf8'))

      await t.test(`${daemon}: the manual lists what differs on a worker without root`, () => {
        const seen = factsOf(readFileSync(join(ofPlain.to, 'probe'), 'utf8'))
        assertDifferences(found, seen, listedFor('a root worker'))
      })

      await t.test(`${daemon}: the manual lists exactly the facts that differ`, async () => {
        const path = (await machine.output(build, { drv: probe, directory })).trim()
        const expected = factsOf(readFileSync(machine.root + path, 'utf8'))
        assert.equal(found.get('pairs of inputs with one inode'), '0')
        assert(expected.has('user namespace'), 'the probe did not finish')
        assertDifferences(expected, found, listedFor(daemon))
      })

      for (const [at, { name, builtBy }] of CASES.entries())
        await t.test(`${daemon}: ${name}`, async () => {
          const own = await machine.run(build, { drv: drvs[at] ?? '', directory })
          assert.equal(own.code === 0, builtBy.includes(daemon), own.stderr)
          const failure = failures.find((one) => one.name === name)
          assert.equal(failure === undefined, own.code === 0, JSON.stringify(failure))
          if (own.code !== 0) return
          const paths = [machine.root + own.stdout.trim(), join(results, daemon, name)]
          execFileSync('/bin/busybox', ['diff', '-r', ...paths], { stdio: 'inherit' })
        })
    }
  },
)
