/** Images as buildah, podman, skopeo and umoci write them, put into a mesh whose worker is of an older release. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { copyFileSync, mkdirSync, readFileSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { lastJson } from '../../scripts/cluster.ts'
import { ImageView } from '../../src/wire/images/images.ts'
import { releasedPrograms } from '../compat/released.ts'
import { lacks } from '../support/needs.ts'
import { openMesh, problem } from './meshes.ts'

const CONTAINERFILE = `FROM scratch
COPY rootfs /
COPY greet /opt/bin/greet
ENV PATH=/opt/bin:/bin GREETING=hello LANG=C.UTF-8
`
const skip =
  lacks('/bin/busybox', 'buildah', 'podman', 'skopeo', 'umoci') ||
  (process.geteuid?.() !== 0 && 'only root runs buildah and podman without subordinate ids')

test(
  'container images: images written by buildah, podman, skopeo and umoci can be imported',
  { skip },
  async (t) => {
    await using mesh = await openMesh(t)
    const root = await mesh.start({ name: 'root', role: 'root' })
    const programs = await releasedPrograms()
    await mesh.start({ name: 'w1', role: 'worker,store', parents: [root], programs })
    const desk = mesh.desk(root)
    const at = (path: string): string => join(desk.directory, path)
    const storage = `--root ${at('storage')} --runroot ${at('run')} --storage-driver vfs`
    const sh = (script: string): unknown =>
      execFileSync(
        'sh',
        [
          '-ec',
          `buildah="buildah ${storage}"
         podman="podman ${storage} --tmpdir ${at('podman')} --events-backend none --cgroup-manager cgroupfs"
         ${script}`,
        ],
        { cwd: desk.directory, stdio: 'pipe' },
      )
    const put = async (...args: readonly string[]): Promise<ImageView> => {
      const ended = await desk.mesh('image', 'put', ...args, '--json')
      assert.deepEqual([ended.code, ended.stderr], [0, ''], `${args.join(' ')}: ${ended.stdout}`)
      return ImageView.parse(lastJson(ended))
    }
    mkdirSync(at('rootfs/bin'), { recursive: true })
    copyFileSync('/bin/busybox', at('rootfs/bin/busybox'))
    symlinkSync('busybox', at('rootfs/bin/sh'))
    desk.write('greet', '#!/bin/sh\necho "$GREETING ${LC_ALL:-$LANG}"\n')
    desk.write('Containerfile', CONTAINERFILE)
    sh(`chmod +x greet
      $buildah build --layers --pull-never --isolation chroot -t tools:1 -t tools:stable .
      mkdir -p whole/opt/bin; cp -a rootfs/. whole; cp greet whole/opt/bin`)
    await desk.untilReady('w1')
    const { cid } = await put('whole', 'whole')

    await t.test('container images: each format gives the same files and variables', async () => {
      sh(`$podman save -o podman-docker.tar tools:1 tools:stable
        $podman save -o podman-oci.tar --format oci-archive tools:1
        $podman save -o podman-dir --format docker-dir tools:1
        $buildah push tools:1 oci:buildah-oci:1
        skopeo copy oci:buildah-oci:1 oci:buildah-oci:stable
        skopeo copy oci:buildah-oci:1 docker-archive:skopeo-docker.tar:tools:1
        skopeo copy --dest-compress-format zstd --dest-compress docker-archive:skopeo-docker.tar oci:skopeo-zstd:1
        mkdir unpacked; tar -xf skopeo-docker.tar -C unpacked`)
      const env = { PATH: '/opt/bin:/bin', GREETING: 'hello', LANG: 'C.UTF-8' }
      for (const path of [
        'podman-docker.tar',
        'podman-oci.tar',
        'podman-dir',
        'buildah-oci',
        'skopeo-docker.tar',
        'skopeo-zstd',
        'unpacked',
      ])
        assert.partialDeepStrictEqual(await put('debian:12', path), { cid, env, version: 1 }, path)
      sh(`umoci init --layout umoci; umoci new --image umoci:1
        umoci insert --image umoci:1 rootfs /
        umoci insert --image umoci:1 greet /bin/gone
        umoci insert --image umoci:1 --whiteout /bin/gone
        umoci insert --image umoci:1 greet /opt/bin/greet`)
      assert.equal((await put('umoci', 'umoci')).cid, cid)
    })

    await t.test('container images: a changed file in an archive is refused', async () => {
      const archive = readFileSync(at('skopeo-docker.tar'))
      archive.write('exit', archive.indexOf('echo "$GREETING'))
      const ended = await desk.mesh('image', 'put', 'bad', desk.write('bad.tar', archive), '--json')
      assert.equal(problem(ended).code, 'MESH0207')
      assert.match(problem(ended).message, /layer .* is damaged/)
    })

    await t.test('container images: --system chooses from an index', async () => {
      sh(`other=$($buildah from --arch riscv64 scratch)
        $buildah copy $other greet /greet; $buildah config --arch riscv64 $other; $buildah commit $other other
        $buildah manifest create list; $buildah manifest add list other; $buildah manifest add list tools:1
        $buildah manifest push --all list oci-archive:list.tar; $buildah manifest push --all list dir:list`)
      const { system } = await put('whole', 'whole')
      for (const path of ['list.tar', 'list']) {
        assert.equal((await put('multi', path, '--system', system)).cid, cid)
        const other = await put('multi', path, '--system', 'linux/riscv64')
        assert.deepEqual([other.system, other.fileCount], ['riscv64-linux', 1])
      }
    })

    await t.test(
      "container images: builds get the image's Env, and a changed Env is a cache miss",
      async () => {
        const greet = async (...args: readonly string[]): Promise<string> => {
          const ended = await desk.mesh(
            'run',
            '--image',
            'docker://debian:12',
            ...args,
            '--',
            'greet',
          )
          assert.equal(ended.code, 0, ended.stderr)
          return ended.stdout
        }
        assert.equal(await greet(), 'hello C.UTF-8\n')
        assert.equal(await greet('--env', 'GREETING=mine'), 'mine C.UTF-8\n')
        sh('umoci config --image buildah-oci:1 --tag 12 --config.env GREETING=servus')
        assert.partialDeepStrictEqual(await put('debian:12', 'buildah-oci'), { cid, version: 2 })
        assert.equal(await greet(), 'servus C.UTF-8\n')
        const graph = `mesh = 1\n[derivation.a]\nbuilder = "sh"\nargs = ["-c", "greet > $out"]\nneeds.image = "debian:12"\n`
        assert.equal((await desk.mesh('submit', desk.write('g.mesh.toml', graph))).code, 0)
        assert.equal(desk.read('result/a'), 'servus C.UTF-8\n')
        assert.match((await desk.mesh('image', 'ls')).stdout, /^debian:12 /m)
        assert.match(
          (await desk.mesh('image', 'show', 'debian:12')).stdout,
          /^env +GREETING=servus$/m,
        )
      },
    )
  },
)
