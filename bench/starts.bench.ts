/** How soon a new node is ready and a small command is done, in turns with the released version. */
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { openCluster, run, type Daemon } from '../scripts/cluster.ts'
import { releasedPrograms } from '../test/compat/released.ts'
import { PROGRAMS } from '../test/support/programs.ts'
import { compared, median, timedFromNow, type Figure, type Subject } from './subject.ts'
import { WarmClient } from './warm-client.ts'

const NODE = { name: 'alone', role: 'root,worker,store' }
const NODE_ROUNDS = 21
const COMMAND_ROUNDS = 21
/** Rounds before those, in which code is compiled and kept, and the warm process starts. */
const FIRST_ROUNDS = 6
/** A node has kept its compiled code by then, and has tried what its machine can do. */
const SETTLE_MS = 7_000

const COMMANDS = {
  'mesh nodes': () => ['nodes'],
  // No round has a stored result.
  'mesh run true': (round: string) => ['run', '--', 'true', round],
}

/** The medians of this version and the released one. `once` gives the milliseconds of one of them. */
async function inTurns<Side>(
  [now, released]: readonly [Side, Side],
  { first, counted }: { readonly first: number; readonly counted: number },
  once: (side: Side, round: number) => Promise<number>,
): Promise<Figure> {
  const ours: number[] = []
  const theirs: number[] = []
  for (let round = 0; round < first + counted; round += 1) {
    ours.push(await once(now, round))
    theirs.push(await once(released, round))
  }
  return compared(median(ours.slice(first)), 'ms', median(theirs.slice(first)))
}

interface Running {
  readonly programs: string
  readonly node: Daemon
  readonly warm: WarmClient
}

/** A shell starts and times a command, as for a user: a fork of this large process would add 5 ms and more. */
const TIMING = 's=${EPOCHREALTIME/[.,]}; "$@" >/dev/null && echo $((${EPOCHREALTIME/[.,]} - s))'

async function commandMs(
  { programs, node, warm }: Running,
  args: readonly string[],
  { isWarm, signal }: { readonly isWarm: boolean; readonly signal: AbortSignal },
): Promise<number> {
  const env = { MESH_SOCKET: node.file.socket, ...(isWarm ? warm.env : {}) }
  const words = ['-c', TIMING, 'bash', join(programs, 'mesh'), ...args]
  const { code, stdout, stderr } = await run('bash', words, { env }, signal)
  if (code !== 0) throw new Error(`mesh ${args.join(' ')} ended with ${code}: ${stderr}`)
  return Number(stdout) / 1000
}

export const subject: Subject = {
  name: 'starts',
  async run({ signal, log }) {
    const versions = [PROGRAMS, await releasedPrograms()] as const
    const figures: Record<string, Figure> = {}
    {
      await using stack = new AsyncDisposableStack()
      const open = async (programs: string): Promise<Running> => {
        const cluster = stack.use(await openCluster('mesh-bench', { signal, programs }))
        return {
          programs,
          node: await cluster.start(NODE),
          warm: stack.use(new WarmClient(cluster)),
        }
      }
      const sides = [await open(versions[0]), await open(versions[1])] as const
      await delay(SETTLE_MS, undefined, { signal })
      for (const [command, argsOf] of Object.entries(COMMANDS))
        for (const isWarm of [false, true]) {
          const name = `${command}, ${isWarm ? 'one of many' : 'alone'}`
          log(name)
          const rounds = { first: FIRST_ROUNDS, counted: COMMAND_ROUNDS }
          figures[name] = await inTurns(sides, rounds, (side, round) =>
            commandMs(side, argsOf(`${isWarm}-${round}`), { isWarm, signal }),
          )
        }
    }
    log('new nodes')
    figures['ready in a new directory'] = await inTurns(
      versions,
      { first: 0, counted: NODE_ROUNDS },
      async (programs) => {
        await using cluster = await openCluster('mesh-bench', { signal, programs })
        return await timedFromNow(cluster.start(NODE))
      },
    )
    return figures
  },
}
