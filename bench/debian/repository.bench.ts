/**
 * Runs the last jobs of examples/debian on one real node, with a small package for each of Debian 12 `main`, and lets apt
 * read the result. Needs nginx, GNU time, and the copy of the mirror that the tests use.
 */
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { lastJson, openCluster, run } from '../../scripts/cluster.ts'
import { Submitted } from '../../scripts/small-mesh.ts'
import { JobView } from '../../src/wire/api/api.ts'
import { DEBIAN_MIRROR } from '../../test/support/needs.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { figure, type Subject } from '../subject.ts'
import { askDaemon } from '../support/daemon-api.ts'
import { findNginx, startNginx } from '../support/nginx.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { draw } from './draw.ts'
import { withRepository, writeSmallPackages } from './small-packages.ts'

const GRAPH = join(import.meta.dirname, 'repository-graph.ts')
const FETCHED_COUNT = 1000
const SEED = 1

/** Checks that the index lists all packages, that each file has its hash, and that apt resolves and fetches some. */
function checkRepository(cwd: string, packageCount: number): void {
  const names = withRepository(
    cwd,
    `apt-get -qqs install gnome build-essential >/dev/null; apt-cache pkgnames; cd ../result/repository
    awk '/^Filename:/ { file = $2 } /^SHA256:/ { print $2 "  " file }' Packages | sha256sum --check --quiet
    test $(grep -c ^Filename: Packages) = ${packageCount}`,
  )
  const drawn = draw(names.trim().split('\n'), SEED, FETCHED_COUNT)
  withRepository(
    cwd,
    `apt-get -qq download ${drawn.join(' ')}; for deb in *.deb; do dpkg-deb -x $deb files; done`,
  )
  assert.deepEqual(readdirSync(join(cwd, 'apt/files')).toSorted(), drawn.toSorted())
}

export const subject: Subject = {
  name: 'repository',
  whyNotSmall: "it makes a package for each of Debian's",
  async run({ signal }) {
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const cwd = cluster.directory
    await using nginx = await startNginx({
      program: (await findNginx()) ?? assert.fail('install nginx'),
      directory: DEBIAN_MIRROR,
      scratch: join(cwd, 'nginx'),
    })
    const node = await cluster.start({ name: 'alone', role: 'root,worker,store', cpus: 2 })
    const BUILT = join(cwd, 'built')
    const env = {
      MESH_SOCKET: node.file.socket,
      XDG_CACHE_HOME: cwd,
      MIRROR: nginx.url,
      PACKAGES: 'tinycdb',
      BUILT,
    }
    const submit = async (): Promise<Submitted> => {
      const command = [MESH, 'submit', GRAPH, '-A', 'repository', '--json', '--progress', 'plain']
      // time passes no signal on, so the client has to end with it.
      const args = ['-f', '%e %M', '-o', 'usage', 'setpriv', '--pdeathsig', 'TERM', ...command]
      const ended = await run('time', args, { cwd, env, isShown: true }, signal)
      assert.equal(ended.code, 0, ended.stdout)
      return Submitted.parse(lastJson(ended))
    }
    // An empty repository builds the root, which is not measured.
    mkdirSync(BUILT)
    await submit()
    const paragraphs = execSync(`xz -dc dists/bookworm/main/binary-*/Packages.xz`, {
      cwd: DEBIAN_MIRROR,
      encoding: 'utf8',
      maxBuffer: 2 ** 28,
    })
      .trim()
      .split('\n\n')
    await writeSmallPackages(BUILT, paragraphs)

    const cpuSecondsBefore = ownCpuSeconds(node.pid)
    const { request } = await submit()
    const [seconds, clientKib] = readFileSync(join(cwd, 'usage'), 'utf8').split(' ')
    const jobs = z
      .array(JobView)
      .parse(
        JSON.parse(await askDaemon(node, 'GET', `/api/jobs?request=${request}&name=repository*`)),
      )
    const last = jobs.find(({ name }) => name === 'repository')?.attempts.at(-1) ?? assert.fail()
    const jobsCpuMs = jobs.reduce((sum, job) => sum + (job.attempts.at(-1)?.usage?.cpuMs ?? 0), 0)
    checkRepository(cwd, paragraphs.length)
    return {
      'binary packages': figure(paragraphs.length, ''),
      'source packages': figure(readdirSync(BUILT).length, ''),
      'uploaded, indexed and downloaded': figure(Number(seconds), 's'),
      'the last job': figure(
        (Date.parse(last.endedAt ?? '') - Date.parse(last.startedAt)) / 1000,
        's',
      ),
      "the jobs' CPU time": figure(jobsCpuMs / 1000, 's'),
      "the node's CPU time": figure(ownCpuSeconds(node.pid) - cpuSecondsBefore, 's'),
      "the node's peak memory": figure(peakResidentBytes(node.pid) / 2 ** 20, 'MiB'),
      "the client's peak memory": figure(Number(clientKib) / 1024, 'MiB'),
    }
  },
}
