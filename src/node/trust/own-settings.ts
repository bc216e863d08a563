/** The mesh-wide settings that one root requests. `identity/own-settings` lists every setting it has ever configured. */
import * as z from 'zod'
import { readPrivateObject } from '../../io/fs/private-file.ts'
import { encodeObject } from '../../wire/codec/cbor.ts'
import { text } from '../../wire/core/names.ts'
import type { Config } from '../config/config.ts'
import { MESH_WIDE_DEFAULTS, type SettingValues } from '../config/mesh-wide.ts'
import { identityDirectory } from '../process/identity.ts'
import { fileDocument } from '../state/documents.ts'

const Names = z.array(text(128)).max(256)

/**
 * Returns the mesh-wide settings that this root asks for. One removed from its configuration asks for the default; one
 * never set is omitted. `earlier` names further settings that were once set. Throws MESH0104 and MESH0109.
 */
export async function requestedMeshSettings(
  { data, meshWide }: Pick<Config, 'data' | 'meshWide'>,
  earlier: readonly string[] = [],
): Promise<SettingValues> {
  const document = fileDocument(identityDirectory(data), 'own-settings')
  const stored =
    readPrivateObject(Names, document, {
      holds: "the names of this root's settings",
      without: 'settings that were removed since the last start then stay in force',
    }) ?? []
  const names = [...new Set([...stored, ...earlier, ...Object.keys(meshWide)])]
  if (names.length > stored.length) await document.write(() => encodeObject(Names, names))
  const all = Object.entries({ ...MESH_WIDE_DEFAULTS, ...meshWide })
  return Object.fromEntries(all.filter(([name]) => names.includes(name)))
}
