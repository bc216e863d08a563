/** Workers whose kernel or file system lacks something that the sandbox prefers. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lacks } from '../support/needs.ts'
import { lastBuild, outcomesOf, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'
import { printed } from './roots/several-roots.ts'

const OPTIONS = { skip: process.geteuid?.() === 0 ? lacks('cc') : 'needs root' }
/** Shows the files of a layer, and then changes them. */
const graphFor = (feature: string): string => `mesh = 1
[derivation.look]
builder = "/bin/sh"
args = ["-ec", '''cd /opt; { stat -c '%n %u %g %a %Y' . *; cat word; } > $out
  chmod u+w word; echo ${feature} >> word; rm link; touch new''']
needs = { image = ["layer", "base"], features = ["${feature}"] }
`

test(
  'older machines: Linux 5.15 runs compiles, and shows an image as newer kernels do',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    const kernel = join(mesh.directory, 'linux-5.15')
    execFileSync('cc', ['-o', kernel, join(import.meta.dirname, '../support/linux-5.15.c')])
    const old = await mesh.start({
      name: 'old',
      role: 'root,worker,store',
      within: [kernel],
      args: ['--feature', 'old,again'],
    })
    assert.match(readFileSync(`${old.directory}.log`, 'utf8'), /cannot map IDs/)
    const desk = mesh.desk(old)
    await desk.untilReady('old')
    desk.write('a.c', '#include <stdio.h>\nint main(void) { return puts("a"); }\n')
    await succeeds(desk, 'mesh cc cc -c a.c && cc -c a.c -o b.o && cmp a.o b.o', {
      MESH_CC_FALLBACK: '0',
    })
    assert.deepEqual(outcomesOf(await lastBuild(desk)), { remote: 1 })

    await mesh.start({ name: 'new', role: 'worker', parents: [old], args: ['--feature', 'new'] })
    await desk.untilReady('new')
    desk.write('layer/opt/word', 'text\n')
    await succeeds(
      desk,
      'ln -s word layer/opt/link && mesh image put layer layer --system any && mesh image capture sh stat --name base',
    )
    for (const feature of ['new', 'old', 'again']) {
      await printed(desk, 'submit', desk.write('graph.mesh.toml', graphFor(feature)))
      assert.equal(
        desk.read('result/look'),
        '. 1000 1000 755 1\nlink 1000 1000 777 1\nword 1000 1000 644 1\ntext\n',
        feature,
      )
    }
  },
)

test(
  'older machines: the status names a data directory that cannot hold an overlay',
  OPTIONS,
  async (t) => {
    await using mesh = await openMesh(t)
    await using stack = new AsyncDisposableStack()
    const run = (script: string): void =>
      void execFileSync('sh', ['-ec', script], { cwd: mesh.directory })
    // overlayfs refuses itself as an upper directory, as it refuses NFS.
    run('mkdir -m 700 l u w home; mount -t overlay -o lowerdir=l,upperdir=u,workdir=w none home')
    stack.defer(() => run('umount -l home'))
    const root = await mesh.start({ name: 'root', role: 'root' })
    const worker = await mesh.start({
      name: 'home',
      role: 'worker',
      parents: [root],
      isProcess: true,
    })
    stack.defer(() => worker.stop())
    await mesh.desk(root).untilReady('home')
    for (const node of [root, worker]) {
      const shown = await printed(mesh.desk(node), 'status')
      assert.equal(
        shown.match(
          /^! .*no compiles, .*\/home is on overlayfs, .* local disk, and set node\.data/gm,
        )?.length,
        1,
        shown,
      )
    }
  },
)
