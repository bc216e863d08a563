/** Connects a worker's lending to the node's links, and lets a store node forward such streams. */
import type { Lending } from '../../worker/lending/lending.ts'
import {
  LEND_FORWARD_PROTOCOL,
  LEND_PROTOCOL,
  LEND_TUNNEL_PROTOCOL,
} from '../../wire/work/moved-compiles.ts'
import { DirectJobTransport, type DirectJobTransportDeps } from './direct-job-transport.ts'

const LENDING_STREAMS = {
  direct: LEND_PROTOCOL,
  forward: LEND_FORWARD_PROTOCOL,
  tunnel: LEND_TUNNEL_PROTOCOL,
  // A lender has one for each build of this worker.
  streamsMax: 64,
}
/** Handling a message costs about as much as this part of a job, and each MiB of it as a whole one. */
const JOBS_PER_MESSAGE = 0.25

export async function openLendingStreams(
  deps: DirectJobTransportDeps,
  { isStore, lending }: { readonly isStore: boolean; readonly lending: Lending | undefined },
): Promise<void> {
  const transport = new DirectJobTransport(deps, LENDING_STREAMS)
  if (isStore) await transport.forward()
  if (lending === undefined) return
  const creditOf = (peerId: string) => (sizeBytes: number) =>
    deps.host.worked(peerId, JOBS_PER_MESSAGE + sizeBytes / 2 ** 20)
  lending.dial = (home) => transport.open(home)
  await transport.accept((channel, neighbour) => lending.accept(channel, creditOf(neighbour)))
}
