/** Test helpers that win the election under an etcd prefix and open the state there. */
import { pino } from 'pino'
import { systemClock } from '../../../src/base/clock.ts'
import { systemRandom } from '../../../src/base/random.ts'
import { Election } from '../../../src/node/roots/election.ts'
import { EtcdClient } from '../../../src/node/roots/etcd-client.ts'
import { EtcdKeyspace } from '../../../src/node/roots/etcd-space.ts'
import { openEtcdState } from '../../../src/node/roots/etcd-state.ts'
import { FOUNDING_ROOT_KEY, INITIAL_ROOTS_STATE } from '../../../src/node/roots/roots-state.ts'

export function standOn(
  urls: readonly string[],
  prefix: string,
  name = 'root',
  etcdLeaseSeconds = 60,
) {
  const [clock, random, log] = [systemClock(), systemRandom(), pino({ level: 'silent' })]
  const stack = new AsyncDisposableStack()
  const client = stack.use(new EtcdClient(clock, urls, {}))
  const keyspace = new EtcdKeyspace({ client, random }, { prefix, seed: new Uint8Array(32) })
  const self = { name, places: [], version: '1', instance: name }
  const election = stack.use(
    new Election(
      { clock, random, log, keyspace },
      { self, etcdLeaseSeconds, mayFound: true },
      INITIAL_ROOTS_STATE,
    ),
  )
  return { clock, keyspace, election, [Symbol.asyncDispose]: () => stack.disposeAsync() }
}

export async function electOn(...args: Parameters<typeof standOn>) {
  const root = standOn(...args)
  const term = await root.election.won
  await term.begin()
  if (!term.rows.has(FOUNDING_ROOT_KEY))
    await term.write([{ put: FOUNDING_ROOT_KEY, value: Buffer.from('founder') }])
  return { ...root, term, state: openEtcdState({ ...root, removed: () => [] }, term) }
}
