/** Tests reading logs: from any node, in part, for failed jobs, across restarts, and with kept build directories. */
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { after, before, test } from 'node:test'
import { z } from 'zod'
import { bearerTokenPath } from '../../src/node/api/web/web-authenticator.ts'
import { PROGRAMS } from '../support/programs.ts'
import {
  freePort,
  openMesh,
  submitted,
  tcp,
  until,
  type Daemon,
  type Desk,
  type Mesh,
} from './meshes.ts'

let mesh: Mesh
let root: Daemon
let worker: Daemon
let desk: Desk
let leaf: Desk

before(async () => {
  mesh = await openMesh()
  root = await mesh.start({ name: 'root', role: 'root' })
  const middle = await mesh.start({ name: 'middle', role: 'store', parents: [root] })
  ;[worker] = await Promise.all([
    mesh.start({
      name: 'w1',
      role: 'worker',
      listen: 'none',
      cpus: 2,
      parents: [middle],
      args: ['--isolation', 'host'],
    }),
    mesh.start({ name: 'leaf', role: 'client', parents: [root] }),
  ]).then(([w1, other]) => {
    leaf = mesh.desk(other)
    return [w1]
  })
  desk = mesh.desk(root)
  await desk.untilReady('w1')
})

after(async () => {
  await mesh[Symbol.asyncDispose]()
})

const plain = (name: string, script: string): string =>
  `[derivation."${name}"]\nbuilder = "/bin/sh"\nargs = ["-c", '''${script}''']\nsealed = false\n`

const graph = (...derivations: readonly string[]): string => `mesh = 1\n${derivations.join('\n')}`

const Line = z.object({
  request: z.string(),
  job: z.string(),
  name: z.string(),
  attempt: z.string(),
  n: z.number(),
  node: z.string(),
  peerId: z.string(),
  host: z.string(),
  arch: z.string(),
  platform: z.string(),
  environment: z.string(),
  at: z.string(),
  stream: z.string(),
  offset: z.number().nullable(),
  text: z.string(),
})

const linesOf = (stdout: string): z.infer<typeof Line>[] =>
  stdout
    .trim()
    .split('\n')
    .map((line) => Line.parse(JSON.parse(line)))

/** Runs a command that must succeed, and returns its stdout. */
async function printed(at: Desk, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await at.mesh(...args)
  assert.equal(code, 0, `mesh ${args.join(' ')}: ${stderr}`)
  return stdout
}

test('log-views: a request and its jobs are found by the name of its file', async () => {
  const text = graph(plain('one', 'echo fine; echo > $out'), plain('two', 'echo broken; exit 3'))
  await desk.mesh('submit', desk.write('named.mesh.toml', text), '-k')
  assert.match(await printed(desk, 'requests', 'named.mesh.toml'), /^r-\w+ .* named\.mesh\.toml /m)
  assert.match(
    await printed(desk, 'why', 'named.mesh.toml'),
    /^two \(j-\w+\) does not wait: it failed: exit 3/,
  )
  assert.match(await printed(desk, 'logs', 'named.mesh.toml/one'), /^fine$/m)
  assert.match(await printed(desk, 'logs', '--failed', 'named.mesh.toml'), /^broken$/m)
  const several = await desk.mesh('logs', 'named.mesh.toml')
  assert.match(several.stderr, /MESH0602.* has 2 jobs: one .*, two /)
  assert.equal((await desk.mesh('why', 'named')).code, 5)
})

test("log-views: a leaf node can read parts of a live or finished log by any of the job's names", async () => {
  const gate = join(mesh.directory, 'gate-parts')
  const script = `for i in 1 2 3 4 5 6 7 8 9 10; do echo "line $i"; done; echo "odd error" >&2; printf "\\033[31mred\\033[0m\\033]0;title\\007\\n"; until [ -e ${gate} ]; do sleep 0.05; done; echo last; exit 3`
  leaf.write('parts.mesh.toml', graph(plain('parts', script)))
  const submitting = leaf.follow('submit', 'parts.mesh.toml', '--json')
  const { id, request } = await leaf.untilJob('parts', 'building')
  await until('all lines', async () => {
    const { stdout } = await leaf.mesh('logs', id)
    return stdout.includes('red') && stdout.includes('odd') ? true : undefined
  })
  assert.equal(
    await printed(leaf, 'logs', id, '--tail', '2', '--stream', 'stdout'),
    'line 10\nred\n',
  )
  assert.equal(await printed(leaf, 'logs', id, '--grep', 'line [13]$'), 'line 1\nline 3\n')
  assert.equal(await printed(leaf, 'logs', id, '--grep', 'ERROR', '-i'), 'odd error\n')
  assert.equal(await printed(leaf, 'logs', id, '--stream', 'stderr'), 'odd error\n')
  assert.equal(await printed(leaf, 'logs', id, '--since', '1h', '--grep', '^line 7'), 'line 7\n')
  const following = leaf.follow('logs', '-f', id, '--grep', 'line 2|last|failed')
  await until('what is found so far', async () =>
    following.output.stdout === 'line 2\n' ? true : undefined,
  )
  writeFileSync(gate, '')
  const followed = await following.ended
  assert.deepEqual(
    [followed.code, followed.stdout],
    [0, 'line 2\nlast\nmesh: failed: exit 3 (MESH0401)\n'],
    followed.stderr,
  )
  assert.equal((await submitting.ended).code, 1)

  // The finished log is readable by every name from a node that neither ran nor coordinates the job.
  const job = await leaf.job('parts')
  const attempt = job.attempts[0]
  assert(attempt !== undefined)
  const whole = await printed(leaf, 'logs', id)
  assert.match(whole, /last\nmesh: failed: exit 3 \(MESH0401\)\n$/)
  const bearer = readFileSync(bearerTokenPath(root.directory), 'latin1').trim()
  const page = await fetch(`${root.file.http}/logs/${id}`, {
    headers: { authorization: `Bearer ${bearer}` },
  })
  assert.equal(page.headers.get('content-type'), 'text/plain; charset=utf-8')
  assert.equal(await page.text(), whole)
  for (const name of [
    request,
    `${request}/parts`,
    'parts',
    attempt.id,
    `${id}#1`,
    `${request}/parts#1`,
  ])
    assert.equal(await printed(leaf, 'logs', name), whole, name)
  assert.equal(await printed(desk, 'logs', id, '--tail', '1'), 'mesh: failed: exit 3 (MESH0401)\n')
  assert.equal(
    await printed(leaf, 'logs', id, '--stream', 'mesh'),
    'mesh: failed: exit 3 (MESH0401)\n',
  )
  assert.equal((await leaf.mesh('logs', `${id}#7`)).code, 5)
  const bad = await leaf.mesh('logs', id, '--grep', '(')
  assert.deepEqual([bad.code, /--grep "\(": .*Unterminated group/.test(bad.stderr)], [2, true])

  // Each line identifies its attempt and has an offset to resume from.
  const lines = linesOf(await printed(leaf, 'logs', id, '--json'))
  const { text: _text, at: _at, stream: _stream, offset, ...head } = lines[0] ?? {}
  assert.deepEqual(
    { ...head, atMs: undefined },
    {
      request,
      job: id,
      name: 'parts',
      attempt: attempt.id,
      n: 1,
      node: 'w1',
      peerId: worker.file.peerId,
      host: attempt.host,
      arch: 'x86_64',
      platform: 'linux',
      environment: attempt.environment,
      atMs: undefined,
    },
  )
  assert.equal(lines.at(-1)?.offset, job.logBytes)
  const rest = linesOf(await printed(leaf, 'logs', id, '--json', '--offset', `${offset}`))
  assert.deepEqual(
    rest.map(({ text }) => text),
    lines.slice(1).map(({ text }) => text),
  )
  // The stored log keeps escape sequences. Redirected output has them only with --raw.
  assert(lines.some(({ text }) => text.includes('\x1b]0;title\x07')))
  assert(!whole.includes('\x1b'))
  assert((await printed(leaf, 'logs', id, '--raw')).includes('\x1b[31mred\x1b[0m\x1b]0;title\x07'))
})

test('log-views: --failed shows all failed jobs of a request, but not same-named jobs of another request', async () => {
  const odd = '+A.b-c_9'
  const run = async (mark: string): Promise<string> => {
    desk.write(
      'fail.mesh.toml',
      graph(
        plain(odd, `echo ${mark} odd; exit 7`),
        plain('missing', `echo ${mark} missing`),
        plain('fine', `echo ${mark} fine; echo > $out`),
      ),
    )
    const ended = await desk.mesh('submit', 'fail.mesh.toml', '--keep-going', '--json')
    assert.equal(ended.code, 1, ended.stderr)
    return submitted(ended).request
  }
  const first = await run('first')
  const second = await run('second')
  for (const [request, mark] of [
    [first, 'first'],
    [second, 'second'],
  ] as const) {
    assert.equal(await printed(desk, 'logs', `${request}/fine`), `${mark} fine\n`)
    const { stdout } = await leaf.mesh('logs', request, '--failed')
    assert.equal(stdout.split('\n').filter((line) => line.startsWith('==> ')).length, 2, stdout)
    assert.match(
      stdout,
      new RegExp(
        `==> ${request}/\\+A\\.b-c_9 .* w1 .* failed: MESH0401: exit 7 <==\n${mark} odd\nmesh: failed: exit 7 \\(MESH0401\\)\n`,
      ),
    )
    assert.match(
      stdout,
      new RegExp(
        `${mark} missing\nmesh: failed: the builder ended with 0 but did not create \\$out; .*\\(MESH0403\\)\n`,
      ),
    )
  }
  assert.match(await printed(desk, 'logs', first, '--failed'), /first odd/)
})

test('log-views: --keep-failed keeps the build directory, which can be downloaded and rerun', async () => {
  const script =
    'echo data > kept.txt; mkfifo pipe; echo half > $out; echo "$TOKEN $in" >&2; cat $input; exit 4'
  leaf.write('input.txt', 'the input\n')
  leaf.write(
    'keep.mesh.toml',
    `${graph(plain('keep', script))}inputs.input = { path = "./input.txt" }\nenv = { TOKEN = "it's \\"quoted\\"", in = "/build/in" }\n`,
  )
  const ended = await leaf.mesh('submit', 'keep.mesh.toml', '--keep-failed', '--json')
  assert.equal(ended.code, 1, ended.stderr)
  const cid = z.string().parse(submitted(ended).failures[0]?.['kept'])
  await printed(leaf, 'get', cid, '-o', 'kept')
  assert.equal(leaf.read('kept/work/kept.txt'), 'data\n')
  assert.equal(leaf.read('kept/out/out'), 'half\n')
  assert.match(
    leaf.read('kept/mesh-left-out.txt'),
    /work\/pipe {2}it is no file, directory or link/,
  )
  assert.match(await printed(leaf, 'logs', 'keep'), new RegExp(`mesh get ${cid} -o DIR\n$`))
  const place = join(leaf.directory, 'kept')
  execFileSync('chmod', ['-R', 'u+w', place])
  execFileSync('mkdir', ['-p', join(place, 'in')])
  writeFileSync(join(place, 'in/input'), 'the input\n')
  const again = spawnSync(join(place, 'mesh-rerun.sh'), { encoding: 'utf8' })
  assert.equal(again.status, 4, again.stderr)
  assert.match(again.stderr, new RegExp(`it's "quoted" ${place}/in`))
  assert.equal(again.stdout, 'the input\n')
  // Without --keep-failed nothing is kept. The flag does not change the job key.
  const without = await leaf.mesh('submit', 'keep.mesh.toml', '--json')
  assert.equal(submitted(without).failures[0]?.['kept'], undefined)
  const told = await leaf.mesh('submit', 'keep.mesh.toml', '--keep-failed', '--progress', 'plain')
  assert.match(told.stderr, /what it left is kept: mesh get bafy\w+ -o DIR/)
})

test('log-views: a kept directory can be downloaded as soon as its failure is reported', async () => {
  // Failures in quick succession fall into the worker's batching delay for announcements.
  for (const name of ['first', 'second', 'third', 'fourth']) {
    leaf.write('soon.toml', graph(plain(name, 'echo 7 > $out; exit 1')))
    const ended = await leaf.mesh('submit', 'soon.toml', '--keep-failed', '--json')
    const cid = z.string().parse(submitted(ended).failures[0]?.['kept'])
    await printed(leaf, 'get', cid, '-o', name)
    assert.equal(leaf.read(`${name}/out/out`), '7\n')
  }
})

test("log-views: a build kept by --keep-failed can be rerun, with each kind of input and with the user's edits", async () => {
  leaf.write('again.sh', 'cat Makefile src/a; echo "$from"; ls src; exit 3\n')
  leaf.write('Makefile', 'placed\n')
  leaf.write('src/a', 'copied\n')
  const inputs = [
    '"again.sh" = { path = "again.sh" }',
    'Makefile = { path = "Makefile", placed = true }',
    'src = { path = "src", writable = true }',
  ].map((input) => `inputs.${input}\n`)
  const derivation = 'builder = "/bin/sh"\nargs = ["again.sh"]\nsealed = false\nenv.from = "me"\n'
  leaf.write('again.toml', graph(`[derivation.again]\n${derivation}${inputs.join('')}`))
  const run = ['run', '--unsealed', '-i', 'src', '-i', 'Makefile', '--env', 'from=me']
  for (const line of [
    ['submit', '--keep-failed', 'again.toml'],
    [...run, '--keep-failed', '--', 'sh', 'again.sh'],
  ]) {
    const [, cid = ''] = /mesh get (\w+) -o DIR/.exec((await leaf.mesh(...line)).stderr) ?? []
    await until('the kept directory to be found', async () =>
      (await leaf.mesh('get', cid, '-o', cid)).code === 0 ? true : undefined,
    )
    leaf.write(`${cid}/work/src/a`, 'changed\n')
    const again = spawnSync(join(leaf.directory, cid, 'mesh-rerun.sh'), {
      encoding: 'utf8',
      env: { ...leaf.env, PATH: `${PROGRAMS}:${process.env['PATH']}` },
    })
    assert.deepEqual([again.status, again.stdout], [3, 'placed\nchanged\nme\na\n'], again.stderr)
  }
})

test('log-views: following a log survives a restart of the local node', async (t) => {
  const port = await freePort()
  const start = (): Promise<Daemon> =>
    mesh.start({
      name: 'dev',
      isProcess: true,
      role: 'client',
      parents: [root],
      listen: tcp(port),
    })
  const dev = await start()
  const gate = join(mesh.directory, 'gate-restart')
  const script = `i=0; until [ -e ${gate} ]; do i=$((i + 1)); echo "count $i"; sleep 0.02; done; echo > $out`
  desk.write('count.mesh.toml', graph(plain('count', script)))
  const submitting = desk.follow('submit', 'count.mesh.toml', '--json')
  await desk.untilJob('count', 'building')
  const reader = mesh.desk(dev)
  const following = reader.follow('logs', '-f', 'count')
  const searching = reader.follow('logs', '-f', 'count', '--grep', '0$')
  await until('some lines', async () =>
    following.output.stdout.includes('count 20\n') && searching.output.stdout.includes('count 20\n')
      ? true
      : undefined,
  )
  await dev.kill()
  await start()
  const linesBefore = following.output.stdout.split('\n').length
  await until('more lines', async () =>
    following.output.stdout.split('\n').length > linesBefore + 20 ? true : undefined,
  )
  writeFileSync(gate, '')
  assert.equal((await submitting.ended).code, 0)
  const whole = await printed(desk, 'logs', 'count')
  assert.deepEqual([(await following.ended).stdout, t.signal.aborted], [whole, false])
  assert.equal((await searching.ended).stdout, whole.replaceAll(/^.*[1-9]\n/gm, ''))
})

test('log-views: following a job continues with its next attempt and reports the lost part of the log', async () => {
  const gate = join(mesh.directory, 'gate-lost')
  const start = (): Promise<Daemon> =>
    mesh.start({
      name: 'w2',
      isProcess: true,
      role: 'worker',
      listen: 'none',
      cpus: 1,
      parents: [root],
      args: ['--isolation', 'host'],
    })
  const doomed = await start()
  await desk.untilReady('w2')
  assert.equal((await desk.mesh('drain', 'w1')).code, 0)
  const script = `echo "on $MESH_NODE"; if [ "$MESH_NODE" = w2 ]; then sleep 1000; fi; until [ -e ${gate} ]; do sleep 0.05; done; echo > $out`
  desk.write('lost.mesh.toml', graph(plain('lost', script)))
  const submitting = desk.follow('submit', 'lost.mesh.toml', '--json')
  await desk.untilJob('lost', 'building')
  const following = leaf.follow('logs', '-f', 'lost')
  await until('the first line', async () =>
    following.output.stdout === 'on w2\n' ? true : undefined,
  )
  assert.equal((await desk.mesh('undrain', 'w1')).code, 0)
  await doomed.kill()
  writeFileSync(gate, '')
  assert.equal((await submitting.ended).code, 0)
  const { stdout } = await following.ended
  assert.match(
    stdout,
    /^on w2\nmesh: the log breaks off at byte \d+: .*; attempt \d+ on w2: lost, .*\n==> .* attempt \d+ .*<==\non w1\n$/,
  )
  // A lease that an intermediate node returned earlier also counts as an attempt.
  const n = /attempt (\d+) on w2/.exec(stdout)?.[1]
  // After a restart, the worker serves the log of its attempt.
  await start()
  await desk.untilReady('w2')
  assert.equal(
    await printed(leaf, 'logs', `lost#${n}`),
    'on w2\nmesh: lost: its node was killed or restarted while it ran (MESH0505)\n',
  )
  assert.match(readFileSync(join(mesh.directory, 'w2', 'attempts.ndjson'), 'utf8'), /"end":"lost"/)
})
