/** `mesh run` leaves the working directory as the command would have left it, and gives it the variables of its user. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, lstatSync, readdirSync, readFileSync, symlinkSync, utimesSync } from 'node:fs'
import { basename, join } from 'node:path'
import { test } from 'node:test'
import { FakeDaemon } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'

const read = (place: Workplace, path: string): string =>
  readFileSync(join(place.directory, path), 'utf8')

test('run: a path can be both input and output, also without -i', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  for (const line of ['old', 'new'])
    await place.mesh('run', '-i', 'log', '-o', 'log', '--', 'sh', '-c', `echo ${line} >> log`)
  assert.equal(read(place, 'log'), 'old\nnew\n')
  await place.mesh('run', '-o', 'log', '--', 'sed', '-i', '1d', 'log')
  assert.equal(read(place, 'log'), 'new\n')
})

test('run: files the command did not change keep local edits, and changed files keep their mode', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('src/notes', 'old')
  place.write('src/key', 'old', 0o600)
  const script = 'echo begun; until [ -e "$0" ]; do sleep 0.05; done; printf new > src/key'
  const command = ['sh', '-c', script, join(place.directory, 'go')]
  const { child, ended } = place.start('run', '-i', 'src', '-o', 'src', '--', ...command)
  assert(child.stdout !== null)
  await once(child.stdout, 'data')
  place.write('src/notes', 'edited')
  place.write('go', '')
  assert.equal((await ended).code, 0)
  assert.deepEqual([read(place, 'src/notes'), read(place, 'src/key')], ['edited', 'new'])
  assert.equal(lstatSync(join(place.directory, 'src/key')).mode & 0o777, 0o600)
})

test('run: an output that changes here during the command is never lost', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  const during = async (output: string, script: string, edited: string) => {
    const go = `go-${output}`
    const wait = `echo begun; until [ -e "$0" ]; do sleep 0.05; done; ${script}`
    const command = ['sh', '-c', wait, join(place.directory, go)]
    const { child, ended } = place.start('run', '-o', output, '--', ...command)
    assert(child.stdout !== null)
    await once(child.stdout, 'data')
    place.write(edited, 'mine')
    place.write(go, '')
    const result = await ended
    assert.equal(read(place, edited), 'mine')
    return result
  }
  for (const path of ['read', 'both', 'd/removed']) place.write(path, 'old')
  assert.equal((await during('read', 'cat read', 'read')).code, 0)
  for (const [path, made] of Object.entries({ both: 'oldmine', fresh: 'mine' })) {
    const { code, stderr } = await during(path, `printf mine >> ${path}`, path)
    const [, beside = ''] = /has changed here .* version is (\S+)/.exec(stderr) ?? []
    assert.deepEqual([code, read(place, beside)], [125, made], stderr)
  }
  const { code, stderr } = await during('d', 'rm d/removed', 'd/removed')
  assert.match(`${code} ${stderr}`, /^125 [^]*d\/removed has changed here .* it stays/)
})

test('run: --cache ignores times, and is not used where make may need them', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write(
    'Makefile',
    'all: object\n\t@cat object; od -N8 -x /dev/urandom\nobject: source\n\t@cp source object\n',
  )
  place.write('source', 'new\n')
  execFileSync('sh', ['-c', 'git init -q && git add .'], { cwd: place.directory })
  const make = () => place.mesh('run', '--cache', '-i', '.', '--omit', '.git', '--', 'make')
  const first = await make()
  utimesSync(join(place.directory, 'source'), 2e8, 2e8)
  assert.equal((await make()).stdout, first.stdout)
  place.write('object', 'stale\n')
  utimesSync(join(place.directory, 'object'), 1e8, 1e8)
  const { stdout, stderr } = await make()
  assert.match(stdout, /^new\n/)
  assert.match(stderr, /not cached: make may need the age of object, which git does not track/)
})

test("run: symlinks in an output's parent path are followed, and a link that the job cannot have is refused", async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  using outside = new Workplace()
  place.write('real/file', 'precious')
  const links = { file: 'real/file', near: 'real', far: `../${basename(outside.directory)}` }
  for (const [name, target] of Object.entries(links))
    symlinkSync(target, join(place.directory, name))
  const run = (output: string, script: string) =>
    place.mesh('run', '-i', '.', '-o', output, '--', 'sh', '-c', script)
  await run('far/x', 'echo far > far/x')
  await run('file', 'rm file; echo own > file')
  assert.deepEqual([read(outside, 'x'), read(place, 'file')], ['far\n', 'own\n'])
  const replaced = await run('near', 'rm near; mkdir near; echo other > near/file')
  assert.match(replaced.stderr, /MESH0209/)
  const same = await run('near', 'ln -sfn real near')
  assert.deepEqual([same.code, same.stderr], [0, ''])
  const unsent = await run('far/x', 'echo more >> far/x')
  assert.match(unsent.stderr, /far\/x exists, but would not be sent[^]*--omit far\/x/)
  const append = ['--', 'sh', '-c', 'echo more >> far/x']
  assert.match((await place.mesh('run', '-o', 'far', ...append)).stderr, /-o far\/\n.*--omit far/)
  await place.mesh('run', '-o', 'far/', ...append)
  assert.equal(read(outside, 'x'), 'far\nmore\n')
  assert.equal(read(place, 'real/file'), 'precious')
})

test('run: removing a link to an output directory does not remove the files behind it', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('real/sub/file', 'precious')
  symlinkSync('real', join(place.directory, 'link'))
  const expected = {
    link: /link is no directory, unlike the output; it is left alone/,
    'link/sub': /^mesh: a link leads to link\/sub, so these stay .*: file$/m,
  }
  for (const [output, message] of Object.entries(expected)) {
    const words = ['--omit', '.', '-o', output, '--', 'sh', '-c', 'rm -r link; mkdir -p link/sub']
    assert.match((await place.mesh('run', ...words)).stderr, message)
    assert.equal(read(place, 'real/sub/file'), 'precious')
  }
})

test('run: --omit keeps a part of a sent directory on this machine', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  for (const path of ['.env', 'source', 'out/old', 'out/keys/a']) place.write(path, 'local', 0o600)
  const omit = ['--omit', '.env', '--omit', 'out/keys/']
  const list = async (...words: readonly string[]): Promise<string> =>
    (await place.mesh('run', ...words, ...omit, '--', 'sh', '-c', 'find -type f | sort')).stdout
  assert.equal(await list('-i', '.'), './out/old\n./source\n')
  assert.equal(await list('-o', 'out'), './out/old\n')
  assert.equal(read(place, 'out/keys/a'), 'local')
})

test('run: outputs may be nested, repeated, start with a dash or pass through a symlink', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('real/old', '')
  symlinkSync('real', join(place.directory, 'link'))
  const outputs = ['e/x', 'e', 'q', 'q', './-x', 'link/o'].flatMap((path) => ['-o', path])
  const command = ['touch', 'e/x', 'e/y', 'q', './-x', 'link/o']
  const { code, stderr } = await place.mesh('run', ...outputs, '--', ...command)
  assert.deepEqual([code, stderr], [0, ''])
  const namesIn = (path: string) => readdirSync(join(place.directory, path)).toSorted()
  assert.deepEqual(
    [namesIn('e'), namesIn('real')],
    [
      ['x', 'y'],
      ['o', 'old'],
    ],
  )
  assert(['q', '-x'].every((path) => existsSync(join(place.directory, path))))
  const all = await place.mesh('run', '-o', '.', '--', 'true')
  assert.match(all.stderr, /MESH0002.*the working directory cannot be an output/)
})

test('run: a symlink inside an output directory is not written through', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('dist/old', '')
  place.write('other/file', 'mine')
  symlinkSync('../other', join(place.directory, 'dist/link'))
  const script = 'mkdir -p dist/link; echo theirs > dist/link/file'
  const { stderr } = await place.mesh(
    'run',
    '-o',
    'dist',
    '--omit',
    'dist',
    '--',
    'sh',
    '-c',
    script,
  )
  assert.match(stderr, /MESH0209/)
  assert.equal(read(place, 'other/file'), 'mine')
})

test('run: a named symlink is sent as its target, and path-like arguments are left alone', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('s', 'a\n')
  symlinkSync('s', join(place.directory, 'link'))
  const { stdout, stderr } = await place.mesh('run', '--', 'sed', 's/a/b/', 'link')
  assert.deepEqual([stdout, stderr], ['b\n', ''])
})

test('run: the command gets each variable as it was given, whatever its name', async () => {
  await using daemon = await FakeDaemon.start()
  using place = new Workplace({ MESH_SOCKET: daemon.socket })
  place.write('in', '')
  const names = ['count', 'made', 'since', 'path', 'out', 'inputs', 'PATH']
  const { stdout, stderr } = await place.mesh(
    ...['run', '-i', 'in', '-o', 'in', ...names.flatMap((name) => ['--env', `${name}=/${name}`])],
    ...['--', '/usr/bin/printenv', ...names],
  )
  assert.deepEqual([stdout, stderr], [names.map((name) => `/${name}\n`).join(''), ''])
})
