/**
 * Schemas for multiple roots, `/api/roots` and backups. The roots share one key and appear as one node; only the leader
 * accepts members.
 *
 * A standby serves `GET /api/roots` on its own socket. Backups contain the mesh's keys, so they are served only on a
 * root's socket.
 */
import * as z from 'zod'
import { NodeName, text } from '../core/names.ts'
import { SEED_BYTES } from '../core/signature.ts'
import { RootAddress } from './join-token.ts'

export const ROOTS_MAX = 7
export const ROOT_ADDRESSES_MAX = 2
export const ETCD_URLS_MAX = 9

export const RootInfo = z.object({
  name: NodeName,
  places: z.array(RootAddress).max(ROOT_ADDRESSES_MAX),
})

/** The list of roots that the leader sends to its children. A later leader has a higher term. */
export const RootList = z.object({
  term: z.int().min(0),
  leader: NodeName,
  roots: z.array(RootInfo).max(2 * ROOTS_MAX),
})
export type RootList = z.infer<typeof RootList>

export const EtcdLocation = z.object({
  urls: z.array(text(512)).max(ETCD_URLS_MAX),
  prefix: text(256),
})
export type EtcdLocation = z.infer<typeof EtcdLocation>

/** The etcd location and the roots' private key, which a new standby needs to read the state. */
export const StandbyRootCredentials = EtcdLocation.extend({
  key: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SEED_BYTES),
})
export type StandbyRootCredentials = z.infer<typeof StandbyRootCredentials>

/** The period whose changes were lost by restoring a backup. */
export const RestoreLossPeriod = z.object({ fromWallMs: z.int().min(0), toWallMs: z.int().min(0) })
export type RestoreLossPeriod = z.infer<typeof RestoreLossPeriod>

export const wasLostInRestore = (lost: RestoreLossPeriod | undefined, wallMs: number): boolean =>
  lost !== undefined && wallMs > lost.fromWallMs && wallMs <= lost.toWallMs

export const RootsView = z.object({
  engine: z.enum(['level', 'etcd']),
  roots: z.array(
    z.object({
      name: z.string(),
      state: z.enum(['leader', 'standby', 'offline']),
      /** The HOST:PORT addresses at which nodes reach the root. */
      addresses: z.array(z.string()),
      version: z.string(),
    }),
  ),
  /** The mesh-wide settings that differ from their defaults, by names such as `trust.agree`; only for operators. */
  settings: z.record(z.string(), z.unknown()).optional(),
  /** Problem descriptions, each with a suggested fix. */
  problems: z.array(z.string()),
})
export type RootsView = z.infer<typeof RootsView>
