/** Worker thread of etcd-lease-renewer.ts: renews the etcd lease while the main thread is blocked. */
import { workerData } from 'node:worker_threads'
import { sleep, systemClock } from '../../base/clock.ts'
import { keepAlive } from '../../base/keep-alive.ts'
import { encode, set } from '../../gateway/grpc/protobuf.ts'
import { EtcdClient } from './etcd-client.ts'
import type { EtcdLeaseThreadData } from './etcd-lease-renewer.ts'
import * as proto from './etcd-fields.ts'

const LOOK_MS = 500
const RENEW_MS = 1_000

const { urls, access, etcdLease, beats, stallMsMax }: EtcdLeaseThreadData = workerData
using _ = keepAlive()
const clock = systemClock()
const client = new EtcdClient(clock, urls, access)
for (let seen = 0, seenAtMs = clock.nowMs(); ; await sleep(clock, LOOK_MS)) {
  const count = Atomics.load(beats, 0)
  if (count !== seen) [seen, seenAtMs] = [count, clock.nowMs()]
  else if (clock.nowMs() - seenAtMs < stallMsMax)
    // Ignore the result: the main thread detects a lost etcd lease on its next call.
    await client
      .call(
        'Lease/LeaseKeepAlive',
        encode(set(proto.LEASE_KEEP_ALIVE_REQUEST.id, Number(Atomics.load(etcdLease, 0)))),
        RENEW_MS,
      )
      .catch(() => undefined)
}
