/** Protects the store paths that a Nix client has found, uploaded or built, as Nix's temporary roots do. */
import { isBlobEntry } from '../../store/incomplete-entries.ts'
import type { BuildBlobs } from '../promised-blobs.ts'
import type { NixObjects } from './nix-objects.ts'

/** Returns a function that adds those of the paths that the mesh is known to have to the session's blobs. */
export const pathKeeperOf =
  (objects: Pick<NixObjects, 'entriesOf'>, blobs: BuildBlobs) =>
  (paths: Iterable<string>): void =>
    blobs.promise([...paths].flatMap((path) => objects.entriesOf(path)).filter(isBlobEntry))
