/**
 * Measures membership costs: the handshake against a bare Noise connection, joins by token, root memory per child, and
 * the time for 500 children to reconnect after `kill -9` of the root. The root is a real daemon; the children are bare
 * links.
 */
import { setTimeout as delay } from 'node:timers/promises'
import { noise } from '@chainsafe/libp2p-noise'
import { tcp } from '@libp2p/tcp'
import { yamux } from '@libp2p/yamux'
import { createLibp2p } from 'libp2p'
import { openCluster, type Cluster, type Daemon } from '../../scripts/cluster.ts'
import { freePort } from '../../scripts/free-port.ts'
import { mapLimited } from '../../src/io/async/map-limited.ts'
import { WORK_PROTOCOL } from '../../src/wire/work/work-messages.ts'
import { child, hostOf, joined, type Member } from './member-host.ts'
import { ownCpuSeconds, residentBytes } from '../support/processes.ts'
import {
  compared,
  figure,
  median,
  quantile,
  sized,
  timed,
  type Context,
  type Subject,
} from '../subject.ts'

const CHILDREN = sized(500, 8)
const AT_ONCE = 8
const DIALS = sized(100, 2)
const LOOPBACK = '/ip4/127.0.0.1/tcp/0'

async function until(is: () => boolean | Promise<boolean>, signal: AbortSignal): Promise<void> {
  while (!(await is())) {
    signal.throwIfAborted()
    await delay(20)
  }
}

/** Dials repeatedly, and returns the median milliseconds until a connection is usable. */
async function dialMs(dial: () => Promise<() => Promise<unknown>>): Promise<number> {
  const samples: number[] = []
  for (let at = 0; at < DIALS; at++) {
    let hangUp: (() => Promise<unknown>) | undefined
    samples.push(
      await timed(async () => {
        hangUp = await dial()
      }),
    )
    await hangUp?.()
  }
  return median(samples)
}

/** Measures the same libp2p stack without mesh's handshake. */
async function bareDialMs(): Promise<number> {
  const options = {
    transports: [tcp()],
    connectionEncrypters: [noise()],
    streamMuxers: [yamux()],
    connectionMonitor: { enabled: false },
    connectionManager: { inboundConnectionThreshold: Infinity },
  }
  const server = await createLibp2p({ ...options, addresses: { listen: [LOOPBACK] } })
  const client = await createLibp2p(options)
  await server.handle(WORK_PROTOCOL, (stream) => void stream.close())
  try {
    return await dialMs(async () => {
      const connection = await client.dial(server.getMultiaddrs())
      await connection.newStream(WORK_PROTOCOL)
      return () => connection.close()
    })
  } finally {
    await client.stop()
    await server.stop()
  }
}

async function memberDialMs(server: Member, client: Member): Promise<number> {
  await using answering = await hostOf(server, [LOOPBACK])
  await using dialling = await hostOf(client, [])
  const options = { frameBytesMax: 1024, streamsMax: 4, signal: new AbortController().signal }
  await answering.handle(WORK_PROTOCOL, options, (channel) => channel.close())
  const addresses = answering.listenAddresses()
  return await dialMs(async () => {
    await dialling.open({ addresses }, WORK_PROTOCOL, options)
    return () => dialling.hangUp(server.identity.peerId)
  })
}

async function startRoot(cluster: Cluster, listen: string): Promise<Daemon> {
  return cluster.start({ name: 'root', role: 'root,store,client,operator', listen })
}

const freeAddress = async (): Promise<string> => `/ip4/127.0.0.1/tcp/${await freePort()}`

async function measure({ signal, log: say }: Context) {
  await using cluster = await openCluster('mesh-bench', { signal })
  await using stack = new AsyncDisposableStack()
  const listen = await freeAddress()
  let root = await startRoot(cluster, listen)
  const order = ['--role', 'worker,store', '--uses', String(CHILDREN)]
  const { stdout } = await cluster.mesh(root, ['token', 'create', '--quiet', ...order])
  const token = stdout.trim()

  const members: Member[] = []
  const cpuBefore = ownCpuSeconds(root.pid)
  const joinMs = await timed(async () => {
    await mapLimited(
      Array.from({ length: CHILDREN }, (_, at) => `child-${at}`),
      AT_ONCE,
      async (name) => members.push(await joined(token, name, signal)),
    )
  })
  const joinCpuMs = ((ownCpuSeconds(root.pid) - cpuBefore) * 1000) / CHILDREN
  say(`${CHILDREN} joined in ${Math.round(joinMs)} ms`)

  const [first, second] = members
  if (first === undefined || second === undefined) throw new Error('nobody joined')
  const bareMs = await bareDialMs()
  const greetedMs = await memberDialMs(first, second)
  say(`a connection: ${greetedMs.toFixed(1)} ms, with bare noise ${bareMs.toFixed(1)} ms`)

  const idleBytes = residentBytes(root.pid)
  const children = await mapLimited(members, AT_ONCE, async (member) =>
    stack.use(await child(member, `${listen}/p2p/${root.file.peerId}`)),
  )
  await until(() => children.every((one) => one.isLinked()), signal)
  await delay(5_000) // let garbage collection run
  const childBytes = (residentBytes(root.pid) - idleBytes) / CHILDREN
  say(`${CHILDREN} are connected: ${Math.round(childBytes / 1024)} KiB of the root each`)

  await root.kill()
  await until(() => children.every((one) => !one.isLinked()), signal)
  root = await startRoot(cluster, listen)
  const sinceStart = performance.now()
  const backMs: number[] = []
  await until(() => {
    const count = children.filter((one) => one.isLinked()).length
    while (backMs.length < count) backMs.push(performance.now() - sinceStart)
    return count === CHILDREN
  }, signal)
  return { joinMs, joinCpuMs, bareMs, greetedMs, childBytes, backMs }
}

export const subject: Subject = {
  name: 'members',
  async run(context) {
    const { joinMs, joinCpuMs, bareMs, greetedMs, childBytes, backMs } = await measure(context)
    return {
      'a connection, with the certificates of both ends ÷ bare noise': compared(
        greetedMs,
        'ms',
        bareMs,
      ),
      'joins by token': figure((CHILDREN / joinMs) * 1000, '/s'),
      'processor time of the root for one': figure(joinCpuMs, 'ms'),
      'memory of the root per child': figure(childBytes / 1024, 'KiB'),
      'root killed and started again: half of 500 children are back': figure(median(backMs), 'ms'),
      'all of them': figure(quantile(backMs, 1), 'ms'),
    }
  },
}
