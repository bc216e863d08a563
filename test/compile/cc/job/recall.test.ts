/**
 * The record of a hit is complete: after a change of any path that the compiler has named in a system call, mesh still
 * gives what the compiler gives. `MESH_TEST_SEED` and `ROUNDS` choose other layouts. @tools
 */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import * as fs from 'node:fs'
import { basename, dirname, join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../../scripts/cluster.ts'
import { lastBuild, outcomesOf, shell, succeeds } from '../../../e2e/compiles.ts'
import { lacks, NEWER_COMPILERS } from '../../../support/needs.ts'
import { PROGRAMS } from '../../../support/programs.ts'
import { openPlace } from '../../local-place.ts'
import { FIRST_SEED } from '../../../support/sample.ts'
import { writeLayout } from './header-layouts.ts'

const SEED = FIRST_SEED + 1
const ROUNDS = Number(process.env['ROUNDS'] ?? 1)
const CHANGED = 'int changed;\n'
const OUTPUT = /^m(?:-\w+)?\.[od](?:\.tmp)?$/

/** Returns the entries below `top` on the way to each path that the command names, up to the first absent one. */
function entriesNamedBy(words: readonly string[], top: string, env: NodeJS.ProcessEnv): string[] {
  const log = `${top}.strace`
  const traced = spawnSync('strace', ['-fqo', log, '-s4096', '-e', 'trace=%file', ...words], {
    cwd: top,
    env,
  })
  assert.equal(traced.status, 0, traced.stderr.toString())
  const entries = new Set<string>()
  const calls = fs.readFileSync(log, 'utf8').matchAll(/^\d+ +\w+\((?:AT_FDCWD, )?"([^"]+)"/gm)
  for (const [, named = ''] of calls) {
    if (/^\/(?:proc|dev)\//.test(named)) continue
    let directory = named.startsWith('/') ? '/' : top
    const names = named.split('/').filter((name) => name !== '')
    for (const [at, name] of names.entries()) {
      const path = join(directory, name)
      const isThere = fs.existsSync(path)
      entries.add(isThere ? path : join(path, ...names.slice(at + 1)))
      if (!isThere) break
      directory = fs.realpathSync.native(path)
    }
  }
  return [...entries].filter((path) => path.startsWith(`${top}/`) && !OUTPUT.test(basename(path)))
}

function copyChanged(from: string, to: string): void {
  if (fs.statSync(from).isFile())
    return fs.writeFileSync(to, `${fs.readFileSync(from, 'utf8')}${CHANGED}`)
  fs.mkdirSync(to)
  for (const name of fs.readdirSync(from)) copyChanged(join(from, name), join(to, name))
}

/** Makes each kind of change to a path in turn, yields its name, and undoes it. */
function* changesOf(path: string, top: string): Generator<string> {
  const remove = (one: string) => fs.rmSync(one, { recursive: true, force: true })
  if (!fs.existsSync(path)) {
    const first = fs.mkdirSync(dirname(path), { recursive: true }) ?? path
    fs.writeFileSync(path, CHANGED, { mode: 0o755 })
    yield 'created'
    fs.unlinkSync(path)
    fs.symlinkSync(basename(path), path)
    yield 'created as a link to itself'
    return remove(first)
  }
  const [copy, original] = [join(top, 'c'), `${top}.original`]
  copyChanged(path, copy)
  fs.renameSync(path, original)
  yield 'deleted'
  fs.symlinkSync(copy, path)
  yield 'replaced by a link'
  fs.unlinkSync(path)
  fs.renameSync(copy, path)
  yield 'replaced'
  remove(path)
  fs.renameSync(original, path)
}

for (const [at, [compiler, skip]] of (
  [
    ['gcc', lacks('gcc', 'strace')],
    ['clang', lacks('clang', 'strace')],
    [`${NEWER_COMPILERS}/bin/gcc`, lacks('newer compilers', 'strace')],
    [`${NEWER_COMPILERS}/bin/clang`, lacks('newer compilers', 'strace')],
  ] as const
).entries())
  for (let seed = SEED + at; seed < SEED + at + ROUNDS; seed += 1)
    test(
      `cc: no change of a path that ${at > 1 ? 'a newer ' : ''}${basename(compiler)} names gives a stale hit (seed ${seed})`,
      { skip },
      async (t) => {
        using opened = openPlace()
        const top = join(fs.realpathSync(opened.place.directory), 'p')
        const layout = await writeLayout(top, seed)
        const words = [compiler, ...layout.words]
        const env = { ...opened.place.env, ...layout.env, PWD: top }
        const resultOf = ([program = '', ...rest]: readonly string[]) => {
          const outputs = ['m.o', 'm.d'].map((name) => join(top, name))
          for (const path of outputs) fs.rmSync(path, { force: true })
          const { status } = spawnSync(program, rest, { cwd: top, env })
          return status === 0 ? outputs.map((path) => fs.readFileSync(path, 'latin1')) : status
        }
        // With a session of its own, each compile has its own statistics.
        const byMesh = () => resultOf(['setsid', '-w', join(PROGRAMS, 'mesh'), 'cc', ...words])
        const before = resultOf(words)
        const assertHit = async () => {
          // The first run restores the entry, if later results have displaced it.
          byMesh()
          assert.deepEqual(byMesh(), before)
          assert.deepEqual(outcomesOf(await lastBuild(opened.place)), { localHit: 1 })
        }
        const restart = async () => {
          const pid = opened.warm.pid()
          if (pid !== undefined) process.kill(pid)
          await until('it has ended', () => pid === undefined || opened.warm.pid() !== pid)
          await succeeds(opened.place, 'mesh with -- true')
        }
        await restart()
        let [count, effectiveCount] = [0, 0]
        for (const path of entriesNamedBy(words, top, env)) {
          if (effectiveCount >= 10 || count === 0) await assertHit()
          effectiveCount %= 10
          for (const change of changesOf(path, top)) {
            const plain = resultOf(words)
            count += 1
            if (JSON.stringify(plain) !== JSON.stringify(before)) effectiveCount += 1
            assert.deepEqual(byMesh(), plain, `${path} ${change}: ${words.join(' ')}`)
            // After a failed probe of the compiler, a resident process would skip the cache for a minute.
            if (typeof plain === 'number' && path.includes('/programs')) await restart()
          }
        }
        await assertHit()
        assert(count > 20, `only ${count} changes`)
        t.diagnostic(`${count} changes`)
      },
    )

test(
  'cc: the times of files in an image, and on tmpfs, are not trusted @root',
  {
    skip:
      lacks('bash', 'gcc', 'mksquashfs', 'python3') || (process.getuid?.() !== 0 && 'needs root'),
  },
  async () => {
    using opened = openPlace({
      'm.c': '#include <v.h>\nchar v[] = V;\n',
      'old/v.h': '#define V "OLD"\n',
      'new/v.h': '#define V "NEW"\n',
      'patch.py': `import mmap
with open('include/v.h', 'r+b') as file, mmap.mmap(file.fileno(), 0) as text:
    text[:] = text[:].replace(b'OLD', b'NEW')
`,
      'steps.sh': `set -e
mkdir include
compile() { mesh cc gcc -Iinclude -c m.c; grep -aoE 'OLD|NEW' m.o; }
for image in old new; do
  mksquashfs $image $image.img -all-time 0 -quiet -no-progress
  mount -o loop $image.img include
  compile; MESH_WARM=0 compile; compile
  umount include
done
mount -t tmpfs none include
cp old/v.h include
until [ $(($(date +%s) - $(stat -c %Z include/v.h))) -gt 3 ]; do sleep 0.2; done
compile
python3 patch.py
compile; MESH_WARM=0 compile
`,
    })
    const { stdout, stderr } = await shell(opened.place, 'unshare -m bash steps.sh')
    assert.equal(stdout.replaceAll('\n', ' '), 'OLD OLD OLD NEW NEW NEW OLD NEW NEW ', stderr)
  },
)
