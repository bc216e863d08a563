/** `POST /api/detours`: a node reports that neither it nor a peer can dial the other, or that this has ended. */
import * as z from 'zod'
import { PeerId } from '../core/names.ts'

export const Detour = z.object({ node: PeerId, peer: PeerId, isBlocked: z.boolean() })
export type Detour = z.infer<typeof Detour>
