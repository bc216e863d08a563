/** Workers whose programs all lie below /run/current-system, as those of NixOS and Guix System do. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { openMesh } from './meshes.ts'

/** The node sees the host's file system, except /run. */
const PROFILE = `set -eu
mount -t tmpfs none /run
mkdir -p /run/current-system/sw/bin
cp /bin/busybox /run/current-system/sw/bin
for name in dirname env ls sed sh which; do ln -s busybox /run/current-system/sw/bin/$name; done
exec "$@"`

for (const isolation of ['auto', 'host'])
  test(
    `nixos: builds find the programs of the system (isolation ${isolation})`,
    { skip: lacks('/bin/busybox', 'unshare') },
    async (t) => {
      if (process.getuid?.() !== 0) {
        t.skip('only root can mount another /run')
        return
      }
      await using mesh = await openMesh(t)
      const node = await mesh.start({
        name: 'one',
        role: 'root,worker,store',
        within: ['unshare', '--mount', '--', '/bin/sh', '-c', PROFILE, 'sh'],
        args: ['--isolation', isolation],
      })
      const desk = mesh.desk(node)
      desk.write(
        'graph.mesh.toml',
        `mesh = 1
[derivation.tools]
builder = "sh"
args = ["-c", 'echo $PATH > $out; ls "$(dirname "$(which sed)")" >> $out']
sealed = ${isolation === 'auto'}
needs.tools = ["sed"]
`,
      )
      const ended = await desk.mesh('submit', 'graph.mesh.toml', '--progress', 'quiet')
      assert.equal(ended.code, 0, ended.stderr)
      const path = isolation === 'auto' ? '/usr/bin:/bin' : '/run/current-system/sw/bin'
      assert.equal(
        desk.read('result/tools'),
        `${path}\nbusybox\ndirname\nenv\nls\nsed\nsh\nwhich\n`,
      )
    },
  )
