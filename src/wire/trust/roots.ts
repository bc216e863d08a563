/**
 * The roots of a mesh. Several roots are one node to their members, with one key; only the leader listens for them.
 *
 * | method and path | body → answer |
 * |---|---|
 * | GET /api/roots | → RootsView; a standby answers it on its socket |
 * | POST /api/roots/NAME/lead | → RootsView, once the leader has stepped down for that root |
 * | POST /api/roots/NAME/remove | → RootsView |
 * | POST /api/confirm-restore | → RootsView, once the tokens that a restore has suspended work again |
 * | POST /api/backup | → a backup; only on the socket of a root, since it has the keys of the mesh |
 */
import * as z from 'zod'
import { NodeName, text } from '../core/names.ts'
import { SEED_BYTES } from '../core/signature.ts'
import { RootAddress } from './join-token.ts'

export const ROOTS_MAX = 7
export const ROOT_PLACES_MAX = 2
export const ETCD_URLS_MAX = 9
export const BACKUP_PATH = '/api/backup'

export const RootInfo = z.object({
  name: NodeName,
  places: z.array(RootAddress).max(ROOT_PLACES_MAX),
})

/** The leader tells this to its children. A later leader has a higher term. */
export const RootList = z.object({
  term: z.int().min(0),
  leader: NodeName,
  roots: z.array(RootInfo).max(2 * ROOTS_MAX),
})
export type RootList = z.infer<typeof RootList>

export const EtcdPlace = z.object({
  urls: z.array(text(512)).max(ETCD_URLS_MAX),
  prefix: text(256),
})
export type EtcdPlace = z.infer<typeof EtcdPlace>

/** With the root's private key, a new root can read the state in etcd. */
export const StandbyGrant = EtcdPlace.extend({
  key: z.instanceof(Uint8Array).refine((bytes) => bytes.byteLength === SEED_BYTES),
})
export type StandbyGrant = z.infer<typeof StandbyGrant>

/** The changes of this time are missing in a state that was restored. */
export const LostTime = z.object({ fromWallMs: z.int().min(0), toWallMs: z.int().min(0) })
export type LostTime = z.infer<typeof LostTime>

export const isLost = (lost: LostTime | undefined, wallMs: number): boolean =>
  lost !== undefined && wallMs > lost.fromWallMs && wallMs <= lost.toWallMs

export const RootsView = z.object({
  engine: z.enum(['level', 'etcd']),
  roots: z.array(
    z.object({
      name: z.string(),
      state: z.enum(['leader', 'standby', 'offline']),
      /** HOST:PORT for nodes. */
      addresses: z.array(z.string()),
      version: z.string(),
    }),
  ),
  /** The mesh-wide settings that differ from their defaults, by names such as `trust.agree`; only for operators. */
  settings: z.record(z.string(), z.unknown()).optional(),
  /** Sentences, each with what to do. */
  problems: z.array(z.string()),
})
export type RootsView = z.infer<typeof RootsView>
