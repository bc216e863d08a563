/**
 * Renews the leader's etcd lease from another thread while the main thread is busy. Recovering a long queue blocks that thread
 * for longer than an etcd lease lasts, and each next leader would lose its term in the same way.
 */
import { extname, join } from 'node:path'
import { Worker } from 'node:worker_threads'
import type { Logger } from 'pino'
import type { EtcdClient } from './etcd-client.ts'

/** Maximum time that the main thread may block before it counts as hung and the leader is replaced. */
const LEADER_STALL_MS_MAX = 60_000

export interface EtcdLeaseThreadData extends Pick<EtcdClient, 'urls' | 'access'> {
  /** Shared memory that holds the etcd lease ID. */
  readonly etcdLease: BigInt64Array
  /** Shared heartbeat counter, incremented by the main thread. */
  readonly beats: Int32Array
  readonly stallMsMax: number
}

export class EtcdLeaseRenewer implements AsyncDisposable {
  readonly #beats = new Int32Array(new SharedArrayBuffer(Int32Array.BYTES_PER_ELEMENT))
  readonly #etcdLease = new BigInt64Array(new SharedArrayBuffer(BigInt64Array.BYTES_PER_ELEMENT))
  readonly #thread: Worker

  constructor(log: Logger, { urls, access }: EtcdClient, etcdLease: number) {
    this.follow(etcdLease)
    const workerData: EtcdLeaseThreadData = {
      urls,
      access,
      etcdLease: this.#etcdLease,
      beats: this.#beats,
      stallMsMax: LEADER_STALL_MS_MAX,
    }
    const program = join(import.meta.dirname, `etcd-lease-thread${extname(import.meta.filename)}`)
    this.#thread = new Worker(program, { name: 'lease', execArgv: [], workerData })
    this.#thread
      .on('error', (error) => log.warn({ err: error }, 'the thread for the lease failed'))
      .unref()
  }

  /** Switches to another etcd lease, which a leader gets if etcd has lost the old one. */
  follow(etcdLease: number): void {
    Atomics.store(this.#etcdLease, 0, BigInt(etcdLease))
  }

  /** Signals that the main thread is responsive and can renew the etcd lease itself. */
  beat(): void {
    Atomics.add(this.#beats, 0, 1)
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.#thread.terminate()
  }
}
