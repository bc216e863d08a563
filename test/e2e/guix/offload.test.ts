/** An unmodified Guix with a sandboxing daemon, set up by the lines of docs/guix.md, that builds on the mesh. */
import assert from 'node:assert/strict'
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import type { GuixMachine } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { MESH_SERVE } from '../../support/programs.ts'
import { openMesh, until } from '../meshes.ts'
import { grantSocket, instantiate, moved, setUp } from './hook.ts'

const DESCRIBE = `(use-modules (guix store) (guix derivations))
(with-store store
  (for-each (lambda (item)
              (let ((info (query-path-info store item)))
                (write (list item (path-info-deriver info) (path-info-hash info) (path-info-nar-size info)
                             (sort (path-info-references info) string<?)))))
            (cdr (command-line))))`

test(
  'guix: the daemon offloads its builds to the mesh',
  { skip: lacks('a userland with Guix', '/bin/busybox') },
  async (t) => {
    await using mesh = await openMesh(t)
    const node = await mesh.start({ name: 'farm', role: 'root,worker,store', isProcess: true })
    const desk = mesh.desk(node)
    await using guix = await setUp(mesh.directory, node.file.socket)
    const env = await instantiate(guix, mesh.directory)
    const run = (script: string): ReturnType<GuixMachine['run']> => guix.run(script, env)
    const output = (script: string): Promise<string> => guix.output(script, env)
    const build = async (args: string): Promise<string> => {
      const { code, stderr } = await run(`guix build ${args}`)
      assert.equal(code, 0, stderr)
      return stderr
    }
    /** Starts `guix build`, whose pid the machine has in /tmp/pid. */
    const start = (args: string) => {
      const script = `echo $$ >/tmp/pid; exec guix build ${args.replaceAll(/\$(\w+)/g, (_, name) => env[name] ?? '')}`
      const [program = '', ...words] = guix.enter
      const child = spawn(program, [...words, 'sh', '-c', script], {
        stdio: ['ignore', 'ignore', 'pipe'],
      })
      let log = ''
      child.stderr.on('data', (bytes: Buffer) => (log += bytes.toString()))
      return {
        ended: once(child, 'close').then(([code]) => ({ code, log })),
        untilLog: (pattern: RegExp) =>
          until(`${pattern} in the log`, async () => pattern.exec(log)?.[0]),
      }
    }
    const untilJobs = (state: string, count: number): Promise<string[]> =>
      until(`${count} jobs to be ${state}`, async () => {
        const jobs = (await desk.jobs()).filter((job) => new RegExp(state).test(job.state))
        return jobs.length === count ? jobs.map(({ name }) => name).toSorted() : undefined
      })

    await t.test(
      'outputs are registered as after a local build, and inputs are sent once',
      async () => {
        const log = await build('--max-jobs=0 $program')
        assert.match(log, /offloading build of \S+-library\.drv to 'farm'\ncompiling\n/)
        assert.deepEqual(moved(log, 'sending'), ['tools', 'local'])
        assert.deepEqual(await untilJobs('done', 2), ['library', 'program'])
        assert.equal(await output('zcat $(guix build --log-file $library)'), 'compiling\n')
        const file = join(mesh.directory, 'describe.scm')
        writeFileSync(file, DESCRIBE)
        const items = (await output('guix build $program $local $library')).replaceAll('\n', ' ')
        const offloaded = await output(`guix gc --verify=contents; guix repl ${file} ${items}`)
        await output(`guix gc -D ${items}`)
        await build('--no-offload $program')
        assert.equal(await output(`guix repl ${file} ${items}`), offloaded)

        await output(`guix gc -D ${items}`)
        const again = await build('$library')
        assert.deepEqual(moved(again, 'receiving'), ['library', 'library-doc'])
        assert.equal((await desk.jobs()).length, 2)
      },
    )

    await t.test('unusual derivations give what a local build gives', async () => {
      const describe = (args: string): Promise<string> =>
        output(`outputs=$(guix build ${args} $outless $json)
          cat $outputs; guix gc --references $outputs; guix gc -D $outputs >/dev/null`)
      assert.equal(await describe('--max-jobs=0'), await describe('--no-offload'))
      assert.match(await build('$latin'), /not offloading: .* is not UTF-8/)
    })

    await t.test(
      'an older Guix has another name for a procedure, and one that lacks it is declined',
      async () => {
        const hook = join(guix.root, 'etc/guix/extensions/offload.scm')
        const text = readFileSync(hook, 'utf8')
        const importing = (names: string): void =>
          writeFileSync(hook, text.replace('#:use-module (guix store database)', names))
        const hiding = '#:use-module ((guix store database) #:hide (valid-path-id))'
        importing(hiding)
        assert.match(await build('$declined'), /not offloading: .* lacks 'valid-path-id'/)
        importing(
          `${hiding} #:use-module ((guix store database) #:select ((valid-path-id . path-id)))`,
        )
        assert.deepEqual(moved(await build('--max-jobs=0 $older'), 'receiving'), ['older'])
        writeFileSync(hook, text)
      },
    )

    await t.test('two commands at once share a build', async () => {
      const logs = await Promise.all([build('$shared'), build('$shared')])
      assert.deepEqual(moved(logs.join(''), 'receiving'), ['shared'])
    })

    await t.test(
      "the mesh's contents of an input win, and their references are fetched",
      async () => {
        const [extra = '', varying = ''] = (
          await output('guix build $extra; guix build $varying')
        ).split('\n')
        await output(
          `guix gc -D ${varying}; guix build --no-offload --cores=77 $varying; guix gc -D ${extra}`,
        )
        const log = await build('$copy')
        assert.deepEqual([moved(log, 'sending'), moved(log, 'receiving')], [[], ['extra', 'copy']])
        assert.equal(await output('guix gc --references $(guix build $copy)'), `${extra}\n`)
      },
    )

    await t.test('a failure comes with its whole log', async () => {
      const { code, stderr } = await run('guix build $broken')
      assert.equal(code, 1)
      assert.match(
        stderr.slice(-1000),
        /no such header\n.*MESH0401: exit 3\nbuild of \S+ failed\nView build log/,
      )
      assert.match(await output('guix gc --list-failures'), /^\S+-broken\n$/)
    })

    await t.test('a damaged input is refused', async () => {
      await output('item=$(guix build $damaged); rm $item; : >$item')
      const { code, stderr } = await run('guix build $user')
      assert.equal(code, 1)
      assert.match(stderr, /-damaged differs from what the store has registered/)
    })

    await t.test('what no node can build is built locally', async () => {
      const refused = await run('guix build --max-jobs=0 $odd')
      assert.match(refused.stderr, /not offloading: .*feature odd.*unable to start any build/s)
      await build('$odd')
    })

    await t.test('builds run at once up to the limit, and Ctrl-C cancels them', async () => {
      const { ended, untilLog } = start('$left $right $third')
      await untilLog(/has begun/)
      await untilLog(/waiting for locks or build slots/)
      await untilJobs('^(?!done|failed)', 2)
      await output('kill -INT $(cat /tmp/pid)')
      await ended
      assert.deepEqual(await untilJobs('cancelled', 2), ['left', 'right'])
    })

    await t.test('a killed hook fails the build, and the mesh cancels it', async () => {
      const { ended, untilLog } = start('$third')
      await untilLog(/third has begun/)
      await output('kill -KILL $(grep -lz "^offload$" /proc/[0-9]*/cmdline | cut -d/ -f3)')
      assert.equal((await ended).code, 1)
      await untilJobs('cancelled', 3)
    })

    await t.test("the worker enforces Guix's limit of silence", async () => {
      const { stderr } = await run('guix build --max-silent-time=6 $right')
      assert.match(
        stderr,
        /right is still queued or building.*printed nothing for --max-silent-time \(6 s\)/s,
      )
    })

    await t.test('a killed node fails its build, and later ones are local', async () => {
      const { ended, untilLog } = start('$left')
      await untilLog(/left has begun/)
      await node.kill()
      const { code, log } = await ended
      assert.equal(code, 1)
      assert.match(log, /-left\.drv: the connection to the node has ended/)
      assert.match(await build('$last'), /no mesh-node runs here.*not offloading/s)
      assert.match(await output('guix gc --list-failures'), /^\S+-broken\n$/)
    })
  },
)

test(
  'guix: the hook waits for a root that was just lost, and declines after a minute',
  { skip: lacks('a userland with Guix', '/bin/busybox') },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'farm', role: 'root,worker,store' })
    const laptop = await mesh.start({ name: 'laptop', role: 'client', parents: [root] })
    await mesh.desk(laptop).untilReady('farm')
    await using guix = await setUp(mesh.directory, laptop.file.socket)
    const env = await instantiate(guix, mesh.directory)
    await root.stop()
    const building = guix.run('guix build $last 2>/tmp/log', env)
    const log = (): Promise<string> => guix.output('cat /tmp/log || true')
    await until(
      'the wait',
      async () => /mesh: waiting: .*root cannot be reached/.exec(await log())?.[0],
    )
    await mesh.advanceBy(61_000)
    assert.equal((await building).code, 0)
    assert.match(await log(), /not offloading: the root cannot be reached/)
  },
)

test(
  "guix: the manual gives the socket to a daemon's user without a group",
  { skip: process.geteuid?.() === 0 ? lacks('setfacl', 'setpriv') : 'only root changes its user' },
  async (t) => {
    await using mesh = await openMesh(t)
    chmodSync(mesh.directory, 0o755)
    const socket = join(mesh.directory, 'shared.sock')
    await mesh.start({ name: 'one', role: 'root', args: ['--shared-socket', socket] })
    const user = ['--reuid=65534', '--regid=65534', '--clear-groups']
    const serve = (): string =>
      spawnSync('setpriv', [...user, MESH_SERVE, '--socket', socket], {
        encoding: 'utf8',
        input: Buffer.alloc(8),
      }).stderr
    assert.match(serve(), /may not use it/)
    grantSocket(socket, 65_534)
    assert.match(serve(), /does not speak the protocol/)
  },
)
