/**
 * Persists the last known capabilities of nodes across coordinator restarts, so that a job that needs an offline
 * machine waits for it, while a job that no machine can run fails. The file is not essential: without it, nodes are
 * known again once they connect.
 */
import type { Logger } from 'pino'
import * as z from 'zod'
import type { LastSeenNode } from '../../../scheduler/state/events.ts'
import type { Scheduler } from '../../../scheduler/scheduler.ts'
import { EnvironmentJson } from '../../../wire/jobs/environment.ts'
import { NodeName, PeerId } from '../../../wire/core/names.ts'
import { Role } from '../../../wire/trust/roles.ts'
import type { Document } from '../../state/documents.ts'
import { MachineFact } from '../../../wire/machines/machine-fact.ts'
import { MAC_ADDRESSES_PROPERTY } from '../../power/machine-state.ts'

/** Maximum number of nodes stored; powered-off machines and then the most recently seen are kept. */
const NODES_MAX = 2_000
/** Precision of a connected node's last-seen time, so that not every message rewrites the file. */
const SEEN_STEP_MS = 10 * 60_000
/** Significant bits stored of free disk space, so that small changes do not rewrite the file. */
const SPACE_DIGITS = 4

const amount = z.number().min(0)
const KnownFile = z.object({
  v: z.literal(1),
  nodes: z
    .array(
      z.object({
        peerId: PeerId,
        name: NodeName,
        roles: z.array(Role).max(8),
        environments: z.array(EnvironmentJson).max(64),
        capacity: z.object({ cpus: amount, memoryBytes: amount, diskBytes: amount }),
        seenWallMs: amount,
        ephemeralMs: amount.optional(),
        /** The MAC addresses, which link a node to a power-managed machine of another name. */
        facts: z.array(MachineFact).max(1).optional(),
      }),
    )
    .max(NODES_MAX),
})

export class KnownNodesFile {
  readonly #document: Document
  readonly #log: Logger
  #written = ''

  constructor(document: Document, log: Logger) {
    this.#document = document
    this.#log = log
  }

  /** Returns the stored nodes; empty if the file is missing or unreadable. */
  read(): LastSeenNode[] {
    const path = this.#document.where
    let bytes: Uint8Array | undefined
    try {
      bytes = this.#document.read()
    } catch (error) {
      this.#log.warn({ err: error, path }, 'nodes of before the restart not read')
    }
    if (bytes === undefined) return []
    const read = KnownFile.safeParse(parsed(Buffer.from(bytes).toString()))
    if (!read.success) {
      this.#log.warn({ path }, 'nodes of before the restart not read: damaged file')
      return []
    }
    return read.data.nodes.map(({ peerId, name, roles, ephemeralMs, ...rest }) => ({
      ...rest,
      ephemeralMs,
      record: { peerId, name, roles, addresses: [], http: null },
    }))
  }

  /** Writes the file if something has changed since the last time. */
  async keep({ nodes }: Pick<Scheduler, 'nodes'>): Promise<void> {
    const rankOf = (peerId: string): number => Number(nodes.get(peerId)?.state === 'sleeping')
    const known = [...nodes.values()]
      .filter(({ environments }) => environments.length > 0)
      .map(({ record, environments, capacity, connected, lastSeenWall, ephemeralMs, facts }) => ({
        peerId: record.peerId,
        name: record.name,
        roles: record.roles,
        environments: environments.slice(0, 64),
        capacity: { ...capacity, diskBytes: roughly(capacity.diskBytes) },
        seenWallMs: connected
          ? Math.floor(lastSeenWall / SEEN_STEP_MS) * SEEN_STEP_MS
          : lastSeenWall,
        ...(ephemeralMs === undefined ? {} : { ephemeralMs }),
        facts: facts?.filter(({ name }) => name === MAC_ADDRESSES_PROPERTY).slice(0, 1),
      }))
      .toSorted((a, b) => rankOf(b.peerId) - rankOf(a.peerId) || b.seenWallMs - a.seenWallMs)
      .slice(0, NODES_MAX)
    const text = `${JSON.stringify({ v: 1, nodes: known } satisfies z.input<typeof KnownFile>)}\n`
    if (text === this.#written) return
    await this.#document.write(() => Buffer.from(text))
    this.#written = text
  }
}

/** Rounds up to `SPACE_DIGITS` significant bits, so that a job that barely fits still waits for the machine. */
function roughly(bytes: number): number {
  if (bytes <= 0) return 0
  const step = 2 ** Math.max(0, Math.floor(Math.log2(bytes)) + 1 - SPACE_DIGITS)
  return Math.ceil(bytes / step) * step
}

function parsed(text: string): unknown {
  try {
    return JSON.parse(text)
  } catch {
    return undefined
  }
}
