/**
 * Measures package sizes, and the time from the install command on a bare Debian to the first build. Needs
 * MESH_TEST_BARE; see scripts/bare-userland.sh.
 */
import { execFileSync, spawn } from 'node:child_process'
import { copyFileSync, mkdirSync, readdirSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { openCluster, run } from '../../scripts/cluster.ts'
import { inside, openBareMachine, runInside } from '../../test/support/bare-machine.ts'
import { lacks } from '../../test/support/needs.ts'
import { openStar } from '../../test/support/netns.ts'
import { compared, figure, median, timed, type Subject } from '../subject.ts'
import { startRoot } from '../../scripts/printed-lines.ts'

const ROOT = join(import.meta.dirname, '../..')
const STARTS = 7
const MIB = 2 ** 20

export const subject: Subject = {
  name: 'install',
  whyNotSmall: 'it makes the packages of a release',
  async run({ signal, log }) {
    if (lacks('a bare userland') !== false)
      throw new Error('needs MESH_TEST_BARE, see scripts/bare-userland.sh')
    await using cluster = await openCluster('mesh-bench', { signal })
    const made = cluster.directory
    const file = join(made, 'mesh')
    log('making the packages')
    execFileSync(process.execPath, ['scripts/single-file.ts', file], { cwd: ROOT })
    execFileSync(process.execPath, ['scripts/debian-package.ts', made], { cwd: ROOT })
    const debian = readdirSync(made).find((name) => name.endsWith('.deb')) ?? ''

    using star = openStar(1)
    const root = await startRoot(cluster, { name: 'root', role: 'root,store', within: star.atHub })
    using machine = openBareMachine()
    const { stdout } = await cluster.mesh(root, ['token', 'create'])
    const [line = ''] = /^ +curl .*$/m.exec(stdout) ?? []
    const joins = line.trim().replace('--service', '--run --name bare')
    log('a bare machine joins')
    // The root builds this file on first request. Provide it in advance, to keep that out of the measurement.
    const kind = execFileSync('uname', ['-m'], { encoding: 'utf8' }).trim()
    mkdirSync(join(root.directory, 'programs'), { recursive: true })
    copyFileSync(
      file,
      join(root.directory, 'programs', `mesh-linux-${kind === 'x86_64' ? 'x64' : 'arm64'}`),
    )
    const joinMs = await timed(async () => {
      const [program = '', ...args] = [...star.at(0), ...inside(machine, `cd /root && ${joins}`)]
      const node = spawn(program, args, { stdio: 'ignore' })
      signal.addEventListener('abort', () => node.kill('SIGKILL'), { once: true })
      // The job waits until the new worker has joined.
      const ran = await cluster.mesh(root, ['run', '--', 'true'])
      if (ran.code !== 0) throw new Error(ran.stderr)
      node.kill('SIGKILL')
    })

    log('starts')
    copyFileSync(file, join(machine.directory, 'root/mesh'))
    runInside(machine, 'cd; ./mesh version')
    const packaged: number[] = []
    const checkout: number[] = []
    for (let round = 0; round < STARTS; round += 1) {
      packaged.push(await timed(async () => runInside(machine, 'cd; ./mesh version')))
      const version = (): Promise<unknown> => run(join(ROOT, 'bin/mesh'), ['version'])
      checkout.push(await timed(version))
    }
    return {
      'one file for a machine': figure(statSync(file).size / MIB, 'MiB'),
      'Debian package': figure(statSync(join(made, debian)).size / MIB, 'MiB'),
      'from one pasted line on a bare Debian to its first build': figure(joinMs / 1000, 's'),
      'mesh version, as one file; peer: the checkout': compared(
        median(packaged),
        'ms',
        median(checkout),
      ),
    }
  },
}
