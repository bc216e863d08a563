/**
 * Runs a malicious member in its own process: `main.ts TOKEN`. Each IPC message names a flood, which replaces the
 * previous one under a new identity. The name is echoed once that identity has joined.
 */
import { once } from 'node:events'
import { FLOODS } from './floods.ts'
import { HostileMember } from './hostile-member.ts'

const [token = ''] = process.argv.slice(2)
let stop = new AbortController()

async function begin(name: string): Promise<void> {
  const flood = FLOODS[name]
  if (flood === undefined) throw new Error(`there is no flood "${name}"`)
  stop.abort(new Error('enough'))
  const { signal } = (stop = new AbortController())
  await using member = await HostileMember.join(token)
  process.send?.(name)
  const flooding = flood(member, signal).catch((error: unknown) => {
    if (!signal.aborted) throw error
  })
  // Traffic that is still in flight ends when the connections close.
  await Promise.race([flooding, once(signal, 'abort')])
}

process.on('message', (name: string) => void begin(name))
