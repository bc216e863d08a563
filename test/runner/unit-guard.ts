/** Fails a unit test that starts a process or thread, or opens a socket. Imports do not show what the tested code does. */
import childProcess, { ChildProcess } from 'node:child_process'
import { subscribe } from 'node:diagnostics_channel'
import { syncBuiltinESMExports } from 'node:module'
import { afterEach, beforeEach } from 'node:test'
import { SYSTEM_TAG } from './kinds.ts'

const CHANNELS = {
  worker_threads: 'starts a thread',
  'net.client.socket': 'opens a connection',
  'tracing:net.server.listen:asyncStart': 'listens on a socket',
  'udp.socket': 'opens a socket',
}
/** These publish on no channel. */
const SYNCHRONOUS = ['execFileSync', 'execSync', 'spawnSync'] as const
/** A store runs this program for a system call that Node lacks, and only on some file systems. */
const SYNC = '/bin/sync'
const STARTS_A_PROCESS = 'starts a process'

const done = new Set<string>()
/** A child is published before it has its program. */
const children = new Set<ChildProcess>()

for (const [channel, what] of Object.entries(CHANNELS)) subscribe(channel, () => done.add(what))
subscribe('child_process', (message) => {
  const child: unknown = Reflect.get(Object(message), 'process')
  if (child instanceof ChildProcess) children.add(child)
})
for (const name of SYNCHRONOUS) {
  const watched = new Proxy(childProcess[name], {
    apply(target, self, args): unknown {
      done.add(STARTS_A_PROCESS)
      return Reflect.apply(target, self, args)
    },
  })
  Object.assign(childProcess, { [name]: watched })
}
syncBuiltinESMExports()

beforeEach(() => {
  done.clear()
  children.clear()
})
afterEach((t) => {
  if (children.values().some(({ spawnfile }) => spawnfile !== SYNC)) done.add(STARTS_A_PROCESS)
  if (done.size === 0 || ('fullName' in t && SYSTEM_TAG.test(t.fullName))) return
  throw new Error(
    `This test ${[...done].join(' and ')}, so it is no unit test. Put @mesh into the first comment of its file.`,
  )
})
