/**
 * The URLs of archives. Each names a store path and its content, so any node can serve it without remembering it:
 *
 * - `nar/PATH-NAR.nar` is uncompressed, and `nar/PATH-NAR.nar.zst` is compressed by a node.
 * - `nar/PATH-NAR-FILE.nar.xz` is an upstream's archive. `FILE` is its hash, or `upstream` if that is not known yet.
 */
import { COMPRESSIONS, findCompression } from '../../formats/compressions.ts'
import type { NixObject } from '../../nix/archives/closure.ts'
import { nixHash, type NarInfo } from '../../nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../nix/encoding/store-path.ts'

export interface ArchiveUrl {
  /** The hash of the store path. */
  readonly hash: string
  readonly narHash: string
  readonly compression: string
  /** Whether it names an upstream's archive. */
  readonly isReceived: boolean
  readonly fileHash: string
}

type Named = Pick<NixObject, 'path' | 'nar'>

const stemOf = ({ path, nar }: Named): string => `nar/${hashPartOfPath(path)}-${nixHash(nar)}`

export const archiveUrlOf = (object: Named, compression: 'none' | 'zstd'): string =>
  `${stemOf(object)}.nar${findCompression(compression)?.extension ?? ''}`

/** Returns undefined if the archive is uncompressed, or its compression is unknown. */
export function receivedUrlOf(info: NarInfo): string | undefined {
  const extension = findCompression(info.compression)?.extension ?? ''
  if (extension === '') return undefined
  return `${stemOf(info)}-${info.file ? nixHash(info.file) : 'upstream'}.nar${extension}`
}

export function parseArchiveUrl(name: string): ArchiveUrl | undefined {
  const [, hash, narHash, fileHash = '', extension = ''] =
    /^nar\/([0-9a-z]{32})-([0-9a-z]{52})(?:-([0-9a-z]{52}|upstream))?\.nar(\.[0-9a-z]+)?$/.exec(
      name,
    ) ?? []
  const compression = COMPRESSIONS.find((row) => row.extension === extension)?.name
  if (hash === undefined || narHash === undefined || compression === undefined) return undefined
  const isReceived = fileHash !== ''
  const isKnown = isReceived ? compression !== 'none' : ['none', 'zstd'].includes(compression)
  return isKnown ? { hash, narHash, compression, isReceived, fileHash } : undefined
}
