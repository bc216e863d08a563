/**
 * A storm of fail-overs under load, with three roots and three members of etcd. `MESH_STORM_SEED` chooses the order of the
 * faults. It fails if a request is lost, a job has two results or a wrong one, or a revoked member is back.
 *
 * A fail-over lasts from the fault until a developer's node sees another leader with both workers ready.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { rmSync } from 'node:fs'
import { connect, createServer, type Socket } from 'node:net'
import { join } from 'node:path'
import { setTimeout as delay } from 'node:timers/promises'
import { z } from 'zod'
import { lastLines } from '../../scripts/cluster.ts'
import { JobView, Status } from '../../src/wire/api/api.ts'
import { RootsView } from '../../src/wire/trust/roots.ts'
import { MemberView } from '../../src/wire/api/members.ts'
import { order } from '../../test/e2e/caches/cache-client.ts'
import { joinRoot } from '../../test/e2e/join-root.ts'
import { freePort, openMesh, submitted, until, type Desk } from '../../test/e2e/meshes.ts'
import { SeveralRoots } from '../../test/e2e/roots/several-roots.ts'
import { Dice } from '../../test/sim/dice.ts'
import { startEtcd } from '../../test/support/etcd.ts'
import { figure, median, timed, type Subject } from '../subject.ts'

const FAULTS = ['lost', 'lost with the leader of etcd', 'paused', 'cut off from etcd'] as const
const FAILOVERS = 20
const MOVES = 5
const NAMES = ['r1', 'r2', 'r3']

/** A proxy between one root and etcd. While cut, it drops all data but keeps connections open. */
class EtcdProxy implements Disposable {
  readonly urls: string[] = []
  readonly #sockets = new Set<Socket>()
  readonly #stack = new DisposableStack()
  #isCut = false

  async add(target: string): Promise<void> {
    const server = createServer({ noDelay: true }, (from) => {
      const to = connect({ port: Number(new URL(target).port), host: '127.0.0.1', noDelay: true })
      for (const [one, other] of [
        [from, to],
        [to, from],
      ] as const) {
        this.#sockets.add(one)
        one.on('data', (bytes) => this.#isCut || other.write(bytes)).on('error', () => undefined)
        one.on('close', () => this.#sockets.delete(one) && other.destroy())
      }
    })
    const port = await freePort()
    await once(server.listen(port, '127.0.0.1'), 'listening')
    this.#stack.defer(() => void server.close())
    this.urls.push(`http://127.0.0.1:${port}`)
  }

  cut(): void {
    this.#isCut = true
  }

  heal(): void {
    this.#isCut = false
    for (const socket of this.#sockets) socket.destroy()
  }

  [Symbol.dispose](): void {
    this.heal()
    this.#stack.dispose()
  }
}

/** Submits chains of jobs one after the other until it is stopped, and checks each result. Returns their number. */
async function load(desk: Desk, name: string, signal: AbortSignal): Promise<number> {
  let count = 0
  for (; !signal.aborted; count++) {
    const salt = `${name}-${count}`
    const step = (script: string, inputs = {}) => ({
      builder: '/bin/sh',
      args: ['-euc', `sleep 1; ${script} > $out`],
      inputs,
    })
    const derivation = { a: step(`echo ${salt}`), b: step('cat $a $a', { a: { output: 'a.out' } }) }
    const file = desk.write('chain.mesh.json', JSON.stringify({ mesh: 1, derivation }))
    const ended = await desk.mesh('submit', '--json', file)
    assert.equal(ended.code, 0, `${salt}: ${ended.stdout}${ended.stderr}`)
    assert.equal(desk.read('result/b'), `${salt}\n${salt}\n`)
    const path = `/api/jobs?request=${submitted(ended).request}`
    for (const { attempts } of await until('the jobs', () => desk.ask(z.array(JobView), path)))
      assert.equal(attempts.filter(({ state }) => state === 'done').length, 1, salt)
  }
  return count
}

export const subject: Subject = {
  name: 'failover',
  whyNotSmall: 'it waits for the leases of lost roots',
  async run({ log, signal }) {
    const dice = new Dice(Number(process.env['MESH_STORM_SEED'] ?? 1))
    await using mesh = await openMesh()
    await using etcd = await startEtcd(mesh.directory)
    using stack = new DisposableStack()
    const proxies = new Map(NAMES.map((name) => [name, stack.use(new EtcdProxy())]))
    for (const proxy of proxies.values()) for (const url of etcd.urls) await proxy.add(url)
    const flagsOf = (name: string): string[] => ['--etcd', proxies.get(name)?.urls.join() ?? '']
    const roots = new SeveralRoots(mesh)
    const first = await roots.start('r1', ...flagsOf('r1'))
    for (const name of NAMES.slice(1)) await roots.add(name, ...flagsOf(name))
    const roles = { w1: 'worker,store', w2: 'worker,store', dev: 'client,operator' }
    for (const [name, role] of Object.entries(roles)) await joinRoot(mesh, first, { name, role })
    const [dev] = await Promise.all(
      ['dev', 'w1', 'w2'].map((name) => mesh.start({ name, isProcess: true })),
    )
    assert(dev !== undefined)
    const desk = mesh.desk(dev)
    const untilLed = async (is: (name: string) => boolean): Promise<void> => {
      for (const endMs = performance.now() + 60_000; ; await delay(50)) {
        const leader = (await desk.ask(RootsView, '/api/roots'))?.roots.find(
          ({ state }) => state === 'leader',
        )
        if (leader !== undefined && is(leader.name)) break
        assert(performance.now() < endMs, 'no other root has taken over')
      }
      await desk.untilReady('w1', 'w2')
    }
    const untilWhole = () =>
      until('three healthy roots', async () => {
        const view = await desk.ask(RootsView, '/api/roots')
        return (view?.roots.length === NAMES.length && view.problems.length === 0) || undefined
      }).catch(async (error: unknown) => {
        log(`the roots: ${JSON.stringify(await desk.ask(RootsView, '/api/roots'))}`)
        for (const { name, directory } of roots.running.values())
          log(`the last log lines of ${name}:\n${lastLines(`${directory}.log`)}`)
        throw error
      })

    const calm = new AbortController()
    const loads = Promise.all(['ann', 'bob'].map((name) => load(mesh.desk(dev), name, calm.signal)))
    loads.catch(() => calm.abort())
    const faults = Array.from({ length: FAILOVERS }, (_, at) => ({
      fault: FAULTS[at % FAULTS.length],
      key: dice.between(0, 1e9),
    }))
    const [failovers, moves]: [number[], number[]] = [[], []]
    for (const [round, { fault }] of faults.toSorted((a, b) => a.key - b.key).entries()) {
      if (signal.aborted || calm.signal.aborted) break
      await untilWhole()
      const leader = await roots.leader()
      const { name } = leader
      await joinRoot(mesh, leader, { name: `stolen-${round}`, role: 'worker' })
      const member = await etcd.leader()
      await delay(dice.between(0, 2_000))
      await order(leader, `members/stolen-${round}/revoke`, {})
      const ms = await timed(async () => {
        if (fault === 'paused') process.kill(leader.pid, 'SIGSTOP')
        else if (fault === 'cut off from etcd') proxies.get(name)?.cut()
        else await Promise.all([roots.kill(name), fault === 'lost' || etcd.kill(member)])
        await untilLed((other) => other !== name)
      })
      failovers.push(ms / 1000)
      log(`${round + 1}: ${name} is ${fault}: ${(ms / 1000).toFixed(1)} s`)
      if (fault === 'paused') process.kill(leader.pid, 'SIGCONT')
      else if (fault === 'cut off from etcd') proxies.get(name)?.heal()
      else {
        if (fault !== 'lost') etcd.start(member)
        rmSync(join(mesh.directory, name), { recursive: true })
        await roots.add(name, ...flagsOf(name))
      }
    }
    await untilWhole()
    // A former leader still responds for a moment, so track the leader here instead of querying the roots.
    let leading = (await roots.leader()).name
    for (let round = 0; round < MOVES && !calm.signal.aborted; round++) {
      await untilWhole()
      const leader = roots.running.get(leading) ?? assert.fail(`${leading} is not running`)
      const next = dice.pick(NAMES.filter((name) => name !== leader.name))
      leading = next
      const ms = await timed(async () => {
        await order(leader, `roots/${next}/lead`, {})
        const atNext = mesh.desk(roots.running.get(next) ?? assert.fail(`${next} is not running`))
        await until('the new leader', () => atNext.ask(Status, '/api/status'))
        await atNext.untilReady('w1', 'w2')
      })
      moves.push(ms / 1000)
      log(`moved to ${next}: ${(ms / 1000).toFixed(1)} s`)
    }
    calm.abort()
    const counts = await loads
    const members = z.array(MemberView).parse(await order(dev, 'members'))
    assert.equal(members.filter(({ revoked }) => revoked !== undefined).length, FAILOVERS)
    const stolen = mesh.desk(await mesh.start({ name: 'stolen-0' }))
    await until('the refusal', async () =>
      (await stolen.ask(Status, '/api/status'))?.parents.find(({ code }) => code === 'MESH0113'),
    )
    return {
      'fail-over, median': figure(median(failovers), 's'),
      'fail-over, worst': figure(Math.max(...failovers), 's'),
      'planned move, median': figure(median(moves), 's'),
      'requests with the right output': figure(
        counts.reduce((sum, count) => sum + count),
        '',
      ),
    }
  },
}
