/** Sandbox selection, and the helper's handling of invalid specifications. */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdir, mkdtemp, readdir, symlink } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { removeTree } from '../../../src/files/threads/remove-job.ts'
import type { SandboxChoice } from '../../../src/worker/executor/executor-protocol.ts'
import { parseReport } from '../../../src/worker/sandbox/sandbox-report.ts'
import { placeHelper } from '../../support/programs.ts'
import { openWalls, whyNot } from '../builds.ts'

async function probe(data: string, { allowsSandbox = true } = {}) {
  await using walls = await openWalls(data, { allowsSandbox })
  return walls.sandbox
}

let directory: string
let choice: SandboxChoice
before(async () => {
  directory = await mkdtemp(join(tmpdir(), 'mesh-sandbox-'))
  placeHelper(directory)
  choice = await probe(directory)
})
after(() => removeTree(directory))

test('sandbox: a sandbox that is turned off has a reason, and the probe leaves no files', async () => {
  const none = await probe(directory, { allowsSandbox: false })
  assert.deepEqual(none, {
    method: 'none',
    program: '',
    reasons: ['worker.isolation is host'],
    imageProblem: 'there is no sandbox',
  })
  for (const name of await readdir(join(directory, 'sandbox')))
    assert.match(
      name,
      /^(?:[0-9a-f]{64}-\w+|root|sys|revision-\d+|certificates|(?:nix-|guix-|network-)?etc)$/,
    )
})

test('sandbox: concurrent runs of sandbox detection choose the same helper program', async () => {
  const fresh = join(directory, 'fresh')
  const [one, two] = await Promise.all([probe(fresh), probe(fresh)])
  assert.deepEqual(one, two)
})

/** Runs the helper with a specification; its report. */
async function helper(
  words: readonly string[] | string,
  launcher: readonly string[] = [],
): Promise<string> {
  const [program, ...args] = [...launcher, choice.program]
  const child = spawn(program, args, { stdio: ['ignore', 'ignore', 'ignore', 'pipe'] })
  const channel = child.stdio[3]
  assert(channel !== null && channel !== undefined && 'end' in channel)
  let report = ''
  channel.on('data', (bytes) => (report += String(bytes))).on('error', () => {})
  channel.end(typeof words === 'string' ? words : words.map((word) => `${word}\0`).join(''))
  await once(child, 'close')
  return report
}
const ids = [
  'uid',
  `${process.geteuid?.()}`,
  'gid',
  `${process.getegid?.()}`,
  'parent',
  `${process.pid}`,
]

test('sandbox: the helper refuses malformed specifications', async (context) => {
  if (choice.method !== 'helper') return context.skip(whyNot({ sandbox: choice }))
  const root = join(directory, 'root')
  await mkdir(root, { recursive: true })
  const good = [...ids, 'root', root, 'cwd', '/', 'arg', 'true', 'end']
  for (const [words, expected] of [
    ['', 'ended early'],
    ['uid', 'ended early'],
    [['uid'], 'has no end'],
    [['end'], 'not complete'],
    [['colour', 'red', 'end'], 'unknown key "colour"'],
    [['uid', '-1', 'end'], '"-1" in the specification is not a number'],
    [['uid', '4294967296', 'end'], 'is not a number'],
    [['dir', '/usr', '/a/../b', 'end'], 'not a canonical path'],
    [['dir', '/usr', 'relative', 'end'], 'not a canonical path'],
    [['dir', '/usr', '/', 'end'], 'not a canonical path'],
    [['dir', '/usr', `/${'x'.repeat(5000)}`, 'end'], 'not a canonical path'],
    [['dir', '/usr', '/a\nexited 0', 'end'], 'not complete'],
    [good, '"/" in the specification'],
  ] as const) {
    const report = await helper(words)
    assert(
      report.startsWith('failed ') && report.includes(expected),
      `${JSON.stringify(words)}: ${report}`,
    )
    assert.equal(report.indexOf('\n'), report.length - 1, 'one line')
  }
})

test('sandbox: the helper names the capability that root lacks in a container @root', async (context) => {
  if (choice.method !== 'helper') return context.skip(whyNot({ sandbox: choice }))
  if (process.geteuid?.() !== 0) return context.skip('only root has capabilities to lose')
  const root = join(directory, 'root-of-few')
  await mkdir(root)
  const other = ['uid', '65534', 'gid', '65534', 'parent', `${process.pid}`]
  const words = [...other, 'root', root, 'cwd', '/proc', 'arg', 'true', 'end']
  for (const name of ['SYS_ADMIN', 'NET_ADMIN']) {
    const launcher = ['setpriv', `--bounding-set=-${name.toLowerCase()}`, '--']
    const report = await helper(words, launcher)
    assert(report.includes(`(a container needs the capability ${name})`), report)
  }
})

test('sandbox: the helper refuses to mount through a symlink or to mount the wrong file type', async (context) => {
  if (choice.method !== 'helper') return context.skip(whyNot({ sandbox: choice }))
  const root = join(directory, 'root2')
  const tree = join(directory, 'tree')
  await mkdir(root)
  await mkdir(tree)
  await symlink(directory, join(tree, 'up'))
  const run = (...mounts: string[]): Promise<string> =>
    helper([...ids, 'root', root, 'cwd', '/a', ...mounts, 'arg', 'true', 'end'])
  assert.match(
    await run('rw', tree, '/a', 'dir', tree, '/a/up/escaped'),
    /^failed open the directory of \/a\/up\/escaped: /,
  )
  assert.match(await run('dir', join(tree, 'up'), '/a'), /^failed .*tree\/up/)
  assert.match(await run('file', tree, '/a'), /file type 40000, expected 100000/)
  assert.match(await run('dir', '/dev/null', '/a'), /file type 20000, expected 40000/)
  assert.match(await run('dir', join(tree, 'absent'), '/a'), /absent: No such file or directory/)
  assert.deepEqual((await readdir(directory)).includes('escaped'), false)
})

test("sandbox: the helper's status lines are parsed in any order", () => {
  assert.deepEqual(parseReport('exited 3\nusage 12 4096\n'), {
    end: { kind: 'exited', code: 3 },
    cpuMs: 12,
    maxRssBytes: 4096,
  })
  assert.deepEqual(parseReport('signalled 9\n').end, { kind: 'signalled', signal: 'SIGKILL' })
  assert.deepEqual(parseReport('').end, undefined)
})
