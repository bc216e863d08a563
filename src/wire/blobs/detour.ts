/** `POST /api/detours`: a node reports that neither it nor a peer can dial the other, for `mesh status`. */
import * as z from 'zod'
import { PeerId } from '../core/names.ts'

export const Detour = z.object({ node: PeerId, peer: PeerId })
export type Detour = z.infer<typeof Detour>
