/** Each command of the tutorial and of the guides works, and prints what its page shows. */
import {
  lstatSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readlinkSync,
  rmSync,
  writeFileSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { test, type TestContext } from 'node:test'
import { lacks } from '../support/needs.ts'
import { lanFor, starFor } from '../support/netns.ts'
import { followGuide } from './guides.ts'

const INSTALLED = { hasCheckout: true, isInstalled: true }

function directoryFor(t: TestContext): string {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-guide-'))
  t.after(() => rmSync(directory, { recursive: true, force: true, maxRetries: 5 }))
  return directory
}

/** Returns a command prefix under which /nix and /etc/nix are new directories below `own`. */
function withOwnNix(own: string): string[] {
  for (const name of ['nix', 'etc']) mkdirSync(join(own, name), { recursive: true })
  // Nix would otherwise ask the public cache.
  writeFileSync(join(own, 'etc/nix.conf'), 'substituters =\n')
  const bind = (path: string): string[] =>
    lstatSync(path).isSymbolicLink()
      ? ['--symlink', readlinkSync(path), path]
      : ['--dev-bind', path, path]
  const others = (parent: string, ...skipped: string[]): string[] =>
    readdirSync(parent).flatMap((name) => (skipped.includes(name) ? [] : bind(join(parent, name))))
  return [
    ...['bwrap', ...others('/', 'nix', 'etc'), ...others('/etc', 'nix')],
    ...['--bind', join(own, 'nix'), '/nix', '--bind', join(own, 'etc'), '/etc/nix'],
  ]
}

test(
  'tutorial: each command works and prints what the page shows',
  { skip: lacks('curl', 'gcc', 'g++') },
  async (t) => {
    const star = starFor(t, 1)
    if (star === undefined) return
    await followGuide('tutorial.md', {
      directory: directoryFor(t),
      machines: { one: { within: star.atHub, hasCheckout: true }, two: { within: star.at(0) } },
      signal: t.signal,
    })
  },
)

test(
  'guide: a second site behind NAT builds through its relay, and has a mirror',
  { skip: lacks('curl', 'gcc', 'nft', 'python3') },
  async (t) => {
    const lan = lanFor(t, { hosts: 4 })
    if (lan === undefined) return
    const [hq, gate, cache, far] = [0, 1, 2, 3]
    for (const host of [gate, cache, far]) lan.hide(host, [gate, cache, far])
    await followGuide('second-site.md', {
      directory: directoryFor(t),
      machines: {
        hq: { within: lan.at(hq), ...INSTALLED },
        gate: { within: lan.at(gate) },
        cache: { within: lan.at(cache), ...INSTALLED },
        far: { within: lan.at(far) },
      },
      hosts: {
        'hq.example': lan.address(hq),
        'gate.lan': lan.address(gate),
        'cache.lan': lan.address(cache),
      },
      signal: t.signal,
    })
  },
)

test(
  'guide: a farm builds for a CI job, and is the binary cache of a laptop',
  { skip: lacks('curl', 'jq', 'nix-build', 'bwrap') },
  async (t) => {
    const lan = lanFor(t, { hosts: 4 })
    if (lan === undefined) return
    const directory = directoryFor(t)
    const withNix = (host: number) => ({
      within: [...lan.at(host), ...withOwnNix(join(directory, `nix-${host}`))],
      hasCheckout: true,
    })
    await followGuide('nix-farm.md', {
      directory,
      machines: {
        farm: { within: lan.at(0), ...INSTALLED },
        worker: { within: lan.at(1) },
        ci: withNix(2),
        laptop: withNix(3),
      },
      signal: t.signal,
    })
  },
)
