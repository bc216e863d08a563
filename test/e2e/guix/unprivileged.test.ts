/** The build hook of a guix-daemon that is not root, as Debian starts it. */
import assert from 'node:assert/strict'
import { chmodSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { DAEMON_ID } from '../../support/guix.ts'
import { lacks } from '../../support/needs.ts'
import { openMesh } from '../meshes.ts'
import { grantSocket, instantiate, moved, setUp } from './hook.ts'

test(
  'guix: a daemon that is not root offloads, and its local builds have no further group',
  { skip: lacks('a userland with Guix', '/bin/busybox', 'setfacl') },
  async (t) => {
    await using mesh = await openMesh(t)
    chmodSync(mesh.directory, 0o755)
    const socket = join(mesh.directory, 'shared.sock')
    await mesh.start({ name: 'farm', role: 'root,worker,store', args: ['--shared-socket', socket] })
    await using guix = await setUp(mesh.directory, socket, { isUnprivileged: true })
    const env = await instantiate(guix, mesh.directory)
    const build = (name: string) => guix.run(`guix build --max-jobs=0 $${name}`, env)
    assert.match((await build('library')).stderr, /may not use it.*not offloading/s)

    grantSocket(socket, DAEMON_ID)
    const { code, stdout, stderr } = await build('program')
    assert.equal(code, 0, stderr)
    assert.deepEqual(moved(stderr, 'receiving'), ['library', 'library-doc', 'program'])
    const program = stdout.trim()
    assert.equal(await guix.output(`stat -c %U ${program}`), 'guix-daemon\n')
    assert.equal(await guix.output(`guix gc --derivers ${program}`), `${env['program']}\n`)
    assert.match(await guix.output(`guix gc --references ${program}`), /-library$/m)
    await guix.output('guix gc --verify=contents')
    // The daemon must be able to delete what its hook has written.
    await guix.output(`guix gc -D ${program}; ! test -e ${program}`)

    assert.match(await guix.output('cat $(guix build --no-offload $groups)', env), /^\d+\n$/)
  },
)
