/**
 * Builds a real library on a three-level tree of nodes with one leaf behind a NAT, while the root and a relay are
 * killed and a subtree is partitioned. The outputs must equal those of an undisturbed mesh.
 */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { z } from 'zod'
import { leveldbSteps, sourcesDirectory } from '../../examples/leveldb/steps.ts'
import { lastJson } from '../../scripts/cluster.ts'
import type { Lan } from '../../scripts/lan.ts'
import { sleep } from '../../src/base/clock.ts'
import { lacks } from '../support/needs.ts'
import { endSleep, processesWith, uniqueSleep } from '../worker/builds.ts'
import { openMesh, until, type Daemon, type Mesh } from './meshes.ts'
import { joinHost, startRoot } from '../../scripts/printed-lines.ts'
import { lanFor } from '../support/netns.ts'

const GRAPH = join(import.meta.dirname, '../../examples/leveldb/graph.ts')
const MARK = uniqueSleep()
/** The partition lasts for two of these, which is longer than a lease. */
const PARTED_MS = 22_500
const ALONE = `mesh = 1
[derivation.alone]
builder = "/bin/sh"
args = ["-c", 'sleep ${MARK}; echo built while parted > $out']
`

/** Hosts of the network. */
const AT = { root: 0, east: 1, west: 2, hidden: 3, open: 4, dev: 5 } as const

/** `root`; below it `east` and `west`; below these the workers, `hidden` behind a NAT; `dev` at `west`. */
class Network {
  readonly #mesh: Mesh
  readonly #lan: Lan

  constructor(mesh: Mesh, lan: Lan) {
    this.#mesh = mesh
    this.#lan = lan
    lan.hide(AT.hidden)
  }

  #join(
    root: Daemon,
    name: keyof typeof AT,
    role: string,
    parent?: keyof typeof AT,
  ): Promise<Daemon> {
    const args = parent === undefined ? [] : ['--parent', `${this.#lan.address(AT[parent])}:7421`]
    return joinHost(this.#mesh, root, { name, role, args, cpus: 1, within: this.#lan.at(AT[name]) })
  }

  root(): Promise<Daemon> {
    return startRoot(this.#mesh, {
      name: 'root',
      role: 'root,store',
      within: this.#lan.at(AT.root),
    })
  }
  middle(root: Daemon, name: 'east' | 'west'): Promise<Daemon> {
    return this.#join(root, name, 'relay,store')
  }
  async start(): Promise<{ root: Daemon; east: Daemon; west: Daemon; dev: Daemon }> {
    const root = await this.root()
    const [east, west] = await Promise.all([this.middle(root, 'east'), this.middle(root, 'west')])
    const [dev] = await Promise.all([
      this.#join(root, 'dev', 'client', 'west'),
      this.#join(root, 'hidden', 'worker,store', 'east'),
      this.#join(root, 'open', 'worker,store', 'west'),
    ])
    return { root, east, west, dev }
  }
}

/** 13 compilation units of LevelDB, which is a few for each injected fault. */
const PARTS = leveldbSteps()
  .map(({ name }) => name)
  .filter((name) => name.startsWith('leveldb-util-'))
  .flatMap((name) => ['-A', name])

const submitGraph = (mesh: Mesh, daemon: Daemon, name: string): ReturnType<Mesh['mesh']> =>
  mesh.mesh(daemon, ['submit', GRAPH, ...PARTS, '-o', join(mesh.directory, name), '--json'], {
    env: { LEVELDB_SOURCES: sourcesDirectory(), LEVELDB_OPTIMISATION: '-O0' },
  })

const Running = z.object({ running: z.array(z.unknown()) })
const Built = z.object({ outputs: z.record(z.string(), z.unknown()) })

test(
  'tree-network: outputs match an undisturbed run despite killed nodes and a partition',
  { skip: lacks('ip', 'nft') },
  async (t) => {
    const lan = lanFor(t, { hosts: Object.keys(AT).length })
    if (lan === undefined) return
    await using calm = await openMesh(t)
    const single = await calm.start({ name: 'single', role: 'root,worker,store', cpus: 2 })
    const reference = await submitGraph(calm, single, 'reference')
    assert.equal(reference.code, 0, reference.stderr)

    await using mesh = await openMesh(t)
    const network = new Network(mesh, lan)
    const { root, east, dev } = await network.start()
    const desk = mesh.desk(dev)
    await desk.untilReady('hidden', 'open', 'east', 'west', 'root')
    const building = submitGraph(mesh, dev, 'result')
    const untilDone = (count: number): Promise<unknown> =>
      desk.untilRequest(`${count} jobs further`, ({ counts }) => counts.built >= count)

    await untilDone(2)
    await root.kill()
    const again = await network.root()
    await untilDone(5)
    await east.kill()
    await network.middle(again, 'east')
    await untilDone(8)
    lan.part([AT.west, AT.open, AT.dev], [AT.root, AT.east, AT.hidden])
    const submitting = mesh.mesh(
      dev,
      [
        'submit',
        desk.write('alone.mesh.toml', ALONE),
        '-o',
        join(mesh.directory, 'alone'),
        '--json',
      ],
      {},
    )
    await mesh.advanceUntil(
      until('the parted build', async () => (await processesWith(MARK)).length > 0),
    )
    const clock = mesh.openClock()
    for (let half = 0; half < 2; half++) await mesh.advanceUntil(sleep(clock, PARTED_MS))
    await endSleep(MARK)
    const alone = await submitting
    assert.equal(alone.code, 0, alone.stderr)
    lan.join()

    const ended = await building
    assert.equal(ended.code, 0, ended.stderr)
    assert.deepEqual(
      Built.parse(lastJson(ended)).outputs,
      Built.parse(lastJson(reference)).outputs,
      'what was built is the same',
    )
    const rootDesk = mesh.desk(again)
    await rootDesk.untilReady('hidden', 'open', 'east', 'west', 'root')
    await until('nothing to run any more', async () => {
      const { running } = Running.parse(lastJson(await mesh.mesh(again, ['top', '--json'])))
      return running.length === 0 ? true : undefined
    })
  },
)
