/** Tests builds in VMs that are restored from one boot snapshot. The slower tests are in test/clients/vm.ts. */
import assert from 'node:assert/strict'
import { readdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh } from '../meshes.ts'
import {
  AS_ROOT,
  build,
  built,
  graphAt,
  IN_BOX,
  IN_VM,
  lacksGuests,
  makeBox,
  scripted,
  untilClean,
  untilGuests,
  WITH_GUESTS,
} from './guests.ts'

/** Script that records everything about its environment that could leak into a build's outputs. */
const SURVEY = `
mkdir $out; cd $out
env | grep -v '^MESH_JOB=\\|^BUILDTOKEN=\\|^BUILDSOCKET=' | sort > variables
(id; hostname; umask; ulimit -n; echo $$; cat $MESH_JOBS_FILE /etc/passwd /etc/hosts; ls / /dev /build) > place
stat -c '%n %F %a %u %g %h' /build/work /build/out /build/home /tmp /usr/bin /etc/hosts > modes
stat -c '%n %F %a %u %g %s %Y' /usr/bin/busybox /build/work/a.txt $tree/tool $tree/sub/text > files
cp -a $tree copy; ln -s /etc/passwd absolute; ln copy/tool linked; seq 9999 > long; ln long copy/long; mkdir empty; truncate -s 3M holes; echo end >> holes
chmod u+s linked; stat -c %a linked > setuid
echo mine > /usr/bin/new`

test('vm: builds run in guests restored from one snapshot', { skip: lacksGuests }, async (t) => {
  await using mesh = await openMesh(t)
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const worker = await mesh.start({
    name: 'w1',
    role: 'worker',
    parents: [root],
    cpus: 1,
    isProcess: true,
    args: WITH_GUESTS,
  })
  const desk = mesh.desk(root)
  makeBox(desk)
  const { environments } = await untilGuests(desk, 'w1')
  assert.deepEqual(
    environments.flatMap(({ isolation, vm }) => (vm?.kernel === undefined ? [] : [isolation])),
    ['namespace', 'image'],
  )

  await t.test(
    'a derivation gives the same outputs in a VM as in a sandbox, under a different cache key',
    async () => {
      desk.write('tree/tool', '#!/bin/sh\n', 0o755)
      desk.write('tree/sub/text', 'text\n')
      symlinkSync('sub/text', join(desk.directory, 'tree/link'))
      const inputs = [
        'inputs.tree = { path = "tree" }',
        'inputs."a.txt" = { path = "tree/sub/text" }',
        IN_BOX,
      ]
      const graph = [
        scripted('image', SURVEY, ...inputs),
        scripted('guest', SURVEY, ...inputs, IN_VM),
      ]
      const { outputs, jobs } = await built(desk, ...graph)
      for (const name of ['variables', 'place', 'modes', 'files', 'setuid'])
        assert.equal(desk.read(`result/guest/${name}`), desk.read(`result/image/${name}`))
      assert.deepEqual(outputs['guest'], outputs['image'])
      assert.equal(jobs.built, 2)
      assert.match((await desk.job('guest')).attempts[0]?.environment ?? '', /^vm image/)
      assert.equal((await built(desk, ...graph)).jobs.cached, 2)
    },
  )

  await t.test(
    'a build that runs as root controls its guest but cannot modify the host',
    async () => {
      const script = `
      id -u > $out; uname -r >> $out; ls /sys/class/net >> $out
      mkdir /share; mount -t virtiofs mesh /share; mount -o remount,rw /share
      for file in $given /share/layers/0/usr/bin/busybox /share/new; do (echo x >> $file) 2>/dev/null || echo refused >> $out; done
      truncate -s 1M disk; losetup -f disk; cat /sys/block/loop0/size >> $out`
      await built(
        desk,
        scripted(
          'root',
          script,
          IN_BOX,
          IN_VM,
          AS_ROOT,
          'inputs.given = { path = "tree/sub/text" }',
        ),
      )
      assert.match(desk.read('result/root'), /^0\n.*-cloud-amd64\nlo\n(?:refused\n){3}2048\n$/)
    },
  )

  await t.test('each guest gets different random numbers', async () => {
    const script =
      'head -c 16 /dev/urandom | od -x > $out; cat /proc/sys/kernel/random/boot_id >> $out'
    await built(
      desk,
      ...['a', 'b'].map((name) => scripted(name, `${script} # ${name}`, IN_BOX, IN_VM)),
    )
    const [a = [], b = []] = ['a', 'b'].map((name) => desk.read(`result/${name}`).split('\n'))
    assert.notEqual(a[0], b[0])
    assert.notEqual(a[2], b[2])
  })

  await t.test(
    'a kernel panic, a full disk and an endless log fail only their own builds',
    async () => {
      const { failures } = await build(
        desk,
        scripted('panic', 'echo c > /proc/sysrq-trigger', IN_BOX, IN_VM, AS_ROOT),
        scripted('full', 'cat /dev/zero > big', IN_BOX, IN_VM, 'needs.disk = "8 MiB"'),
        scripted('loud', 'yes', IN_BOX, IN_VM, 'run.max-log = "64 KiB"'),
      )
      assert.deepEqual(
        failures.map(({ name, code, message }) => `${name} ${code} ${message}`).toSorted(),
        [
          'full MESH0402 took more of the disk than needs.disk (8 MiB) and was killed',
          'loud MESH0402 printed more than run.max-log (64 KiB) and was killed',
          'panic MESH0409 its virtual machine had a kernel panic; the log ends with its console',
        ],
      )
      assert.match((await desk.mesh('logs', 'panic')).stdout, /Kernel panic - not syncing: sysrq/)
      assert.equal((await desk.job('panic')).attempts.length, 1)
      await untilClean(desk, worker)
    },
  )

  await t.test('a build that fails keeps its exit code, its log and its directories', async () => {
    const file = graphAt(
      desk,
      scripted('broken', 'echo half > made; echo why >&2; exit 7', IN_BOX, IN_VM),
    )
    const { stdout } = await desk.mesh('submit', file, '--keep-failed', '--json')
    assert.match(stdout, /"message":"exit 7".*"logTail":"why\\n/)
    const [, kept] = /"kept":"(\w+)"/.exec(stdout) ?? assert.fail(stdout)
    assert.equal((await desk.mesh('cat', `${kept}/work/made`)).stdout, 'half\n')
    assert.equal((await desk.mesh('get', `${kept}/home`, '-o', 'home')).code, 0)
    assert.deepEqual(readdirSync(join(desk.directory, 'home')), [])
  })
})
