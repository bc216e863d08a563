/** The client of `mesh cc` inside a test, with shell scripts as its jobs. */
import assert from 'node:assert/strict'
import type { TestContext } from 'node:test'
import { derivedId } from '../../src/base/random.ts'
import type { Client } from '../../src/client/api/client.ts'
import { RemoteCompileQueue } from '../../src/compile/build/remote-compile-queue.ts'
import { collectBytes } from '../../src/io/async/collect-bytes.ts'
import type { JobOutcome } from '../../src/jobs/port.ts'
import { thisSystem } from '../../src/client/submit/submission.ts'
import { derivation } from '../scheduler/samples.ts'
import type { Daemon } from './meshes.ts'
import { ownClient } from '../node/nodes-here.ts'
import { MeshError } from '../../src/base/errors.ts'

const counts = { localHit: 0, remoteHit: 0, remote: 0, local: 0, failed: 0 }

export const scriptJob = (name: string, script: string) => ({
  derivation: {
    ...derivation(name),
    system: thisSystem(),
    builder: '/bin/sh',
    args: ['-c', script],
    sealed: false,
  },
  blobs: new Map(),
})

export async function textOf(client: Client, { outputs }: JobOutcome) {
  const out = outputs?.['out']
  assert(out?.kind === 'file')
  return Buffer.from(await collectBytes(client.blob(out), out.size)).toString()
}

/** Only a resident client gets slots. Unless it `reachesWorkers`, it sends their jobs through its node. */
export async function openJobClient(
  t: TestContext,
  node: Daemon | Client,
  {
    name = 'make',
    isResident = true,
    reachesWorkers = true,
    patienceMs = 0,
    expectsHits = false,
    awaitsRoot = false,
  } = {},
) {
  const client = 'file' in node ? await ownClient(t, { ready: node.file }, patienceMs) : node
  const send = client.send.bind(client)
  if (!reachesWorkers)
    client.send = (schema, method, path, ...rest) =>
      path === '/api/direct-jobs/access'
        ? Promise.reject(new MeshError('MESH0601', 'no such route'))
        : send(schema, method, path, ...rest)
  const id = derivedId('r', name)
  const report = () => ({ counts, misses: [], local: [], slowest: [], failed: [] })
  const jobs = new RemoteCompileQueue(client, {
    id,
    name,
    isResident,
    rootWaitMs: awaitsRoot ? 120_000 : undefined,
    ownCancels: new Set<string>(),
    isCached: async () => expectsHits,
    report,
    onRequest() {},
  })
  return {
    id,
    client,
    jobs,
    run: (job: string, script: string, signal = new AbortController().signal) =>
      jobs.run(scriptJob(job, script), signal),
    textOf: async ({ outputs, blobs }: JobOutcome) => {
      const out = outputs?.['out']
      assert(out?.kind === 'file')
      return (await jobs.download(out, { blobs })).toString()
    },
    [Symbol.asyncDispose]: () => jobs.close({ isLast: true }),
  }
}
