/** Two laptops behind NAT, with a round trip of 30 ms and 20 Mbit/s to a farm. Each host is a network namespace. Needs root. */
import { execFileSync, spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempDisposableSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { openLan } from '../../scripts/lan.ts'
import type { Host, Hosts } from '../../scripts/small-mesh.ts'

const ROUND_TRIP_MS = 30
const MBIT_PER_S = 20
const [FARM, LAPTOP, COLLEAGUE, ...WORKERS] = [0, 1, 2, 3, 4, 5] as const

/** The laptops' ports move to a second bridge, and the delay line joins the bridges. */
const SPLICE = `
ip link add remote type bridge
ip link set remote up
ip link set port${LAPTOP} master remote
ip link set port${COLLEAGUE} master remote
for bridge in bridge remote; do
  ip tuntap add tap-$bridge mode tap
  ip link set tap-$bridge master $bridge up
  tc qdisc add dev tap-$bridge root tbf rate ${MBIT_PER_S}mbit burst 16k latency 100ms
done`

export async function openSlowLink(): Promise<Hosts & AsyncDisposable> {
  await using stack = new AsyncDisposableStack()
  const lan = stack.use(openLan({ hosts: 3 + WORKERS.length }))
  const program = join(stack.use(mkdtempDisposableSync(join(tmpdir(), 'mesh-link-'))).path, 'line')
  execFileSync('cc', ['-O2', '-o', program, join(import.meta.dirname, 'delay-line.c')])
  const [enter, namespace] = lan.atSwitch
  execFileSync(enter, [namespace, 'sh', '-ec', SPLICE])
  for (const host of [LAPTOP, COLLEAGUE]) lan.hide(host)
  // The priority keeps busy CPUs from adding to the delay.
  const words = ['nice', '-n', '-20', program, 'tap-bridge', 'tap-remote', `${ROUND_TRIP_MS * 500}`]
  const line = spawn(enter, [namespace, ...words], { stdio: ['pipe', 'ignore', 'inherit'] })
  const exited = once(line, 'exit')
  stack.defer(async () => {
    line.kill()
    await exited
  })
  const kept = stack.move()
  const hostOf = (at: number): Host => ({ within: lan.at(at), address: lan.address(at) })
  return {
    isSlow: true,
    farm: hostOf(FARM),
    workers: WORKERS.map(hostOf),
    developer: hostOf(LAPTOP),
    colleague: hostOf(COLLEAGUE),
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  }
}
