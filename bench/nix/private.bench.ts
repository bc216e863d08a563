/**
 * A laptop that may not supply store paths builds test/e2e/nix/layers.nix through the remote builder, beside a supplying
 * member of the last release. The CPU time counts Nix with its hooks, the laptop's node, and a root that is also the worker.
 * The builders do almost nothing, so this is the worst case. Needs root and scripts/newer-nix.sh.
 *
 * | variable                | effect                                                |
 * | BENCH_CASES=ng, or ssh: | runs one protocol                                     |
 * | BENCH_ROUNDS=1          | the paired rounds, in alternating order; 3 if `--long` |
 * | BENCH_STEPS=400         | the derivations, in layers of ten                     |
 * | BENCH_PROFILES=DIR      | gets a CPU profile of each daemon of this version     |
 */
import { join, resolve } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import { releasedPrograms } from '../../test/compat/released.ts'
import { freePort, openMesh, tcp } from '../../test/e2e/meshes.ts'
import { buildLayers, LAYERS_SETTINGS, type BuiltLayers } from '../../test/e2e/nix/layers.ts'
import { Nix } from '../../test/e2e/nix/nix.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { compared, isChosen, pairedMediansOf, setting, sized } from '../subject.ts'
import type { Context, Figures, Subject } from '../subject.ts'
import { CpuAccounts } from '../support/cpu-accounts.ts'

const SHAPE = { count: setting('BENCH_STEPS', sized(400, 10)), width: sized(10, 2) }
const SCHEMES = sized(['ssh-ng', 'ssh'], ['ssh-ng']).filter((scheme) => isChosen(`${scheme}://`))
const PROFILES = process.env['BENCH_PROFILES']
const ACCOUNTS = ['nix', 'laptop', 'root'] as const
type Account = (typeof ACCOUNTS)[number]

interface Cost extends BuiltLayers {
  readonly seconds: (account: Account) => number
}

async function succeed(program: string, ...args: readonly string[]): Promise<string> {
  const { code, stdout, stderr } = await run(program, args)
  if (code !== 0) throw new Error(`${program} ended with ${code}: ${stderr}`)
  return stdout.trim()
}

/** The laptop's token has the right to supply only in the last release. */
async function runSide(scheme: string, programs: string): Promise<Cost> {
  using accounts = new CpuAccounts(ACCOUNTS)
  await using mesh = await openMesh()
  const optionsOf = (name: Account) => {
    const profiling =
      PROFILES === undefined || programs !== PROGRAMS
        ? []
        : ['env', `NODE_OPTIONS=--cpu-prof --cpu-prof-dir=${resolve(PROFILES, scheme, name)}`]
    return { name, programs, within: [...accounts.within(name), ...profiling] }
  }
  const listen = tcp(await freePort())
  const root = await mesh.start({ ...optionsOf('root'), role: 'root,worker,store', listen })
  const token = await succeed(
    'env',
    ...[`MESH_SOCKET=${root.file.socket}`, 'MESH_WARM=0', join(programs, 'mesh')],
    ...['token', 'create', '--quiet', '--role', 'client'],
    ...(programs === PROGRAMS ? [] : ['--supply']),
  )
  const data = join(mesh.directory, 'laptop')
  await succeed(join(programs, 'mesh-node'), 'join', '--data', data, '--name', 'laptop', token)
  const node = await mesh.start({ ...optionsOf('laptop'), listen: 'none' })
  await mesh.desk(node).untilReady('root')
  const nix = new Nix(join(mesh.directory, 'nix'), LAYERS_SETTINGS)
  await accounts.untilIdle()
  const before = new Map(ACCOUNTS.map((name) => [name, accounts.seconds(name)]))
  const built = await buildLayers(nix, SHAPE, { scheme, node, programs }, accounts.within('nix'))
  await accounts.untilIdle()
  const after = new Map(ACCOUNTS.map((name) => [name, accounts.seconds(name)]))
  await Promise.all([node.stop(), root.stop()])
  return { ...built, seconds: (name) => (after.get(name) ?? 0) - (before.get(name) ?? 0) }
}

async function runRound(round: number, scheme: string, { log }: Context): Promise<Figures> {
  const released = await releasedPrograms()
  const costs = new Map<string, Cost>()
  for (const programs of round % 2 === 0 ? [PROGRAMS, released] : [released, PROGRAMS])
    costs.set(programs, await runSide(scheme, programs))
  const [own, peer] = [costs.get(PROGRAMS), costs.get(released)]
  if (own === undefined || own.hash !== peer?.hash)
    throw new Error(`${scheme}://: the output differs from that of the last release`)
  log(`round ${round + 1}, ${scheme}://: ${own.remote.length} remote builds, output ${own.hash}`)
  const cpuOf = (...names: readonly Account[]) => {
    const sumOf = ({ seconds }: Cost): number => names.reduce((sum, one) => sum + seconds(one), 0)
    return compared(sumOf(own), 's', sumOf(peer))
  }
  return {
    [`${scheme}://: CPU time of all`]: cpuOf(...ACCOUNTS),
    [`${scheme}://: CPU time of Nix and its hooks`]: cpuOf('nix'),
    [`${scheme}://: CPU time of the laptop's node`]: cpuOf('laptop'),
    [`${scheme}://: CPU time of the root and its builds`]: cpuOf('root'),
    [`${scheme}://: notices`]: compared(own.notices.length, 'lines', peer.notices.length),
  }
}

export const subject: Subject = {
  name: 'private',
  async run(context) {
    const rounds: Figures[] = []
    while (rounds.length < setting('BENCH_ROUNDS', context.scale === 'long' ? 3 : 1)) {
      const figures = {}
      for (const scheme of SCHEMES)
        Object.assign(figures, await runRound(rounds.length, scheme, context))
      rounds.push(figures)
    }
    return pairedMediansOf(rounds)
  },
}
