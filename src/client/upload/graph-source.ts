/** The input of `mesh submit`: a derivation file of the mesh, or derivations of Nix or Guix. */
import type { ReadBlob } from '../../files/materialize.ts'
import type { Graph } from '../../wire/jobs/derivation.ts'
import type { Client } from '../api/client.ts'
import type { OutputPlace } from '../outputs/output-place.ts'
import type { Upload } from './upload.ts'

export interface GraphPart {
  readonly graph: Graph
  /** Derivations that were left out, being too many for one request: they can be asked for when this part is built. */
  readonly laterCount: number
}

export interface GraphSource {
  /** Names below the directory of the outputs. */
  readonly places: readonly string[]
  /** Likely mistakes. */
  readonly hints: readonly string[]
  /** Reads all files again each time. */
  graph(client: Client, upload: Upload): Promise<GraphPart>
  /** What is written of an output, where that is not all of it. */
  readonly placed?: ((place: OutputPlace, read: ReadBlob) => Promise<OutputPlace>) | undefined
}
