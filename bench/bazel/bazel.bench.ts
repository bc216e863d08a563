/**
 * Measures small Bazel actions on two one-CPU workers against local Bazel.
 * `BENCH_CASES` selects `small actions` or `distant actions` (over a slow link).
 */
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { openCluster, run, type Cluster } from '../../scripts/cluster.ts'
import {
  startSmallMesh,
  type Hosts,
  type Layout,
  type SmallMesh,
} from '../../scripts/small-mesh.ts'
import { Bazel } from '../../test/e2e/bazel/bazel.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import { cpuSecondsBelow, ownCpuSeconds } from '../support/processes.ts'
import { openSlowLink } from '../support/slow-link.ts'
import {
  compared,
  figure,
  isChosen,
  IS_SMALLEST,
  median,
  pairedMedianOf,
  sized,
  timed,
  type Context,
  type Figures,
  type Subject,
} from '../subject.ts'

const ROUNDS = sized(3, 1)
const ACTIONS = sized(200, 2)

const RULE = `
def _many(ctx):
    made = [ctx.actions.declare_file("f%d" % at) for at in range(${ACTIONS})]
    for file in made:
        ctx.actions.run_shell(outputs = [file], command = "echo %s > $1" % ctx.attr.salt, arguments = [file.path])
    return [DefaultInfo(files = depset(made))]

many = rule(implementation = _many, attrs = {"salt": attr.string()})
`

/** CPU seconds so far. */
function cpuOf({ dev, root, workers }: SmallMesh): Record<string, number> {
  const sum = (secondsOf: (pid: number) => number): number =>
    workers.reduce((total, { pid }) => total + secondsOf(pid), 0)
  return {
    'the local node': ownCpuSeconds(dev.pid),
    'the root': ownCpuSeconds(root.pid),
    'the workers': sum((pid) => ownCpuSeconds(pid) + cpuSecondsBelow(pid).living),
    'the sandbox and the command': sum((pid) => cpuSecondsBelow(pid).ended),
  }
}

async function smallActions(
  cluster: Cluster,
  mesh: SmallMesh,
  { log }: Context,
  hosts?: Hosts,
): Promise<Figures> {
  const program = join(cluster.directory, 'bazel.sh')
  const words = [...(hosts?.developer.within ?? []), 'bazel']
  writeFileSync(program, `#!/bin/sh\nexec ${words.join(' ')} "$@"\n`, { mode: 0o755 })
  await using bazel = new Bazel(join(cluster.directory, 'bazel/code'), mesh.dev, program)
  bazel.write('many.bzl', RULE)
  const here = ['--remote_executor=', '--spawn_strategy=local']
  const each = async (...args: readonly string[]): Promise<number> => {
    const wallMs = await timed(async () => {
      const { code, text } = await bazel.build('//many', '--jobs=16', ...args)
      if (code !== 0) throw new Error(text)
    })
    return wallMs / ACTIONS
  }
  const rounds: Readonly<Record<'aloneMs' | 'onMeshMs' | 'cachedMs', number>>[] = []
  const cpuMs = new Map<string, number[]>()
  let firstMs = 0
  // The first round warms up the JIT compilers.
  for (let round = 0; round <= ROUNDS; round += 1) {
    const salted = (where: string): void =>
      bazel.write(
        'many/BUILD',
        `load("//:many.bzl", "many")\nmany(name = "many", salt = "${where} ${round}")\n`,
      )
    salted('here')
    const aloneMs = await each(...here)
    salted('mesh')
    const before = cpuOf(mesh)
    const onMeshMs = await each()
    const after = cpuOf(mesh)
    await bazel.clean()
    const cachedMs = await each()
    firstMs ||= onMeshMs
    if (round === 0) continue
    rounds.push({ aloneMs, onMeshMs, cachedMs })
    for (const [who, seconds] of Object.entries(after))
      cpuMs.set(who, [...(cpuMs.get(who) ?? []), ((seconds - (before[who] ?? 0)) * 1000) / ACTIONS])
    log(`round ${round} of ${ROUNDS}: ${onMeshMs.toFixed(1)} ms, alone ${aloneMs.toFixed(1)} ms`)
  }
  return {
    'an action, each (peer: without a mesh)': pairedMedianOf(
      rounds.map(({ onMeshMs, aloneMs }) => compared(onMeshMs, 'ms', aloneMs)),
    ),
    'an action of fresh daemons, each (peer: without a mesh)': compared(
      firstMs,
      'ms',
      median(rounds.map(({ aloneMs }) => aloneMs)),
    ),
    'an action with a known result, each': figure(
      median(rounds.map(({ cachedMs }) => cachedMs)),
      'ms',
    ),
    ...Object.fromEntries(
      [...cpuMs].map(([who, all]) => [`CPU time of an action: ${who}`, figure(median(all), 'ms')]),
    ),
  }
}

export const subject: Subject = {
  name: 'bazel',
  async run(context) {
    if ((await run('/bin/sh', ['-c', 'bazel --version'])).code !== 0)
      throw new Error('needs Bazel (bazel-bootstrap)')
    const onNewMesh = async (
      measure: (cluster: Cluster, mesh: SmallMesh) => Promise<Figures>,
      layout: Layout = {},
    ): Promise<Figures> => {
      await using cluster = await openCluster('mesh-bench', {
        signal: context.signal,
        programs: PROGRAMS,
      })
      return await measure(cluster, await startSmallMesh(cluster, layout))
    }
    const distant = async (): Promise<Figures> => {
      await using hosts = await openSlowLink()
      const figures = await onNewMesh(
        (cluster, mesh) => smallActions(cluster, mesh, context, hosts),
        { hosts },
      )
      return Object.fromEntries(
        Object.entries(figures).map(([name, one]) => [`30 ms: ${name}`, one]),
      )
    }
    return {
      ...(isChosen('small actions') &&
        (await onNewMesh((cluster, mesh) => smallActions(cluster, mesh, context)))),
      ...(!IS_SMALLEST && isChosen('distant actions') && (await distant())),
    }
  },
}
