/** Which builds a worker gives /dev/kvm. The executor only records what it is to start, so the machine needs no KVM. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { inlineFileWorkers } from '../../../src/files/threads/file-workers.ts'
import { openFsBlobStore } from '../../../src/store/fs-blob-store.ts'
import { sha256 } from '../../../src/wire/core/digest.ts'
import { encodeAction, makeAction } from '../../../src/wire/jobs/action.ts'
import { resolveDerivation } from '../../../src/wire/jobs/derivation-fields.ts'
import {
  DEFAULT_LIMITS,
  DRV_INPUT_NAME,
  jobKey,
  NIX_STORE_BUILDER,
} from '../../../src/wire/jobs/derivation.ts'
import type { Lease } from '../../../src/wire/work/work-messages.ts'
import type { BuildSpec } from '../../../src/worker/executor/executor.ts'
import { openMaterializedTrees } from '../../../src/worker/inputs/materialized.ts'
import { Worker } from '../../../src/worker/worker.ts'
import { derivation, LINUX } from '../../scheduler/samples.ts'
import { log, temporaryDirectory } from '../../store/support.ts'
import { BUILDER } from '../../wire/samples.ts'

interface Case {
  /** The store of a Nix or Guix build; absent for a plain job. */
  readonly nixStore?: string
  readonly offersKvm: boolean
  readonly features?: string[]
}

/** Leases one job to a new worker, and returns the devices with which it starts the build. */
async function devicesOf({ nixStore, offersKvm, features = [] }: Case): Promise<readonly string[]> {
  using directory = temporaryDirectory()
  const base = { clock: systemClock(), log, workers: inlineFileWorkers() }
  await using store = await openFsBlobStore(base, { directory: join(directory.path, 'store') })
  await using trees = await openMaterializedTrees(
    { ...base, store },
    { directory: join(directory.path, 'trees') },
  )
  let resolved = resolveDerivation(derivation('probe'), () => undefined) ?? assert.fail()
  if (nixStore !== undefined) {
    const out = `${nixStore}/${'0'.repeat(32)}-probe`
    const text = `Derive([("out","${out}","","")],[],[],"${LINUX}","/bin/sh",[],[("out","${out}")])`
    const drv = {
      kind: 'file',
      executable: false,
      ...(await store.put(Buffer.from(text))),
    } as const
    resolved = { ...resolved, builder: NIX_STORE_BUILDER, inputs: { [DRV_INPUT_NAME]: drv } }
  }
  const started: BuildSpec[] = []
  const worker = new Worker(
    {
      ...base,
      store,
      trees,
      signer: BUILDER,
      onChange() {},
      executor: {
        start(spec) {
          started.push(spec)
          throw new Error('this executor starts nothing')
        },
      },
      obtain: async () => ({ peer: 0, mirror: 0, local: 0 }),
      hold: () => new DisposableStack(),
      hasUserland: () => true,
      reportJobs: () => assert.fail('there are no slots'),
      offersKvm: () => offersKvm,
      systems: [{ system: LINUX, how: 'native', why: '' }],
    },
    { name: 'n1', directory: join(directory.path, 'build'), mirrors: [] },
  )
  await worker.start()
  const lease: Lease = {
    attempt: 'a-222222',
    job: 'j-222222',
    name: 'probe',
    jobKey: jobKey(resolved),
    epoch: 1,
    cpus: 1,
    memoryBytes: 0,
    diskBytes: 0,
    hints: [],
    peers: [],
    urls: [],
    features,
    action: encodeAction(makeAction(resolved, { system: LINUX }, sha256('userland'))),
    isolation: nixStore === undefined ? 'namespace' : 'image',
    userland: null,
    limits: DEFAULT_LIMITS,
  }
  worker.take({ grants: [lease], limits: [], cancel: [], ack: [] })
  await worker.idle()
  const { finished } = worker
  await worker.stop()
  const spec = started[0] ?? assert.fail(`no build was started: ${JSON.stringify(finished)}`)
  assert.equal(spec.store?.directory, nixStore)
  return spec.devices ?? []
}

test('kvm: a build of Guix gets the device exactly if the worker offers it', async () => {
  assert.deepEqual(await devicesOf({ nixStore: '/gnu/store', offersKvm: true }), ['/dev/kvm'])
  assert.deepEqual(await devicesOf({ nixStore: '/gnu/store', offersKvm: false }), [])
})

test('kvm: a build of Nix and a plain job get the device only with the feature', async () => {
  for (const job of [{ nixStore: '/nix/store' }, {}]) {
    assert.deepEqual(await devicesOf({ ...job, offersKvm: true }), [])
    assert.deepEqual(await devicesOf({ ...job, offersKvm: true, features: ['kvm'] }), ['/dev/kvm'])
  }
})
