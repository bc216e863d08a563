/** Parses and computes store paths: `/nix/store/HASH-NAME`. */
import { HASH_CHARS } from '../../formats/nix-references.ts'
import { hash } from 'node:crypto'
import { encodeNix32 } from './nix32.ts'

/** The supported store directories, which can be used side by side. */
export const NIX_STORE_DIRECTORIES = ['/nix/store', '/gnu/store'] as const
export type NixStoreDirectory = (typeof NIX_STORE_DIRECTORIES)[number]

const HASH_BYTES = 20
const NAME_CHARS_MAX = 211
/** Matches a store path's base name: 32 base 32 digits, a dash and a name. */
const BASE_NAME = /^[0-9a-df-np-sv-z]{32}-[0-9a-zA-Z+\-._?=]+$/

export interface StorePath {
  readonly nixStore: NixStoreDirectory
  /** The store path's last component, `HASH-NAME`. */
  readonly base: string
}

/** Parses a top-level store path; undefined for anything else, including subpaths. */
export function parseNixPath(path: string): StorePath | undefined {
  const nixStore = NIX_STORE_DIRECTORIES.find((directory) => path.startsWith(`${directory}/`))
  if (nixStore === undefined) return undefined
  const base = path.slice(nixStore.length + 1)
  return isBaseName(base) ? { nixStore, base } : undefined
}

export const isBaseName = (base: string): boolean =>
  base.length <= HASH_CHARS + 1 + NAME_CHARS_MAX && BASE_NAME.test(base)

export const nixBaseNameOf = (path: string): string => path.slice(path.lastIndexOf('/') + 1)
/** Returns the `NAME` part of `HASH-NAME`. */
export const nameOf = (base: string): string => base.slice(HASH_CHARS + 1)
export const hashOf = (base: string): string => base.slice(0, HASH_CHARS)
export const hashPartOfPath = (path: string): string => hashOf(nixBaseNameOf(path))

function makePath(nixStore: NixStoreDirectory, type: string, inner: string, name: string): string {
  const digest = hash('sha256', `${type}:sha256:${inner}:${nixStore}:${name}`, 'buffer')
  const folded = new Uint8Array(HASH_BYTES)
  for (const [at, byte] of digest.entries())
    folded[at % HASH_BYTES] = (folded[at % HASH_BYTES] ?? 0) ^ byte
  return `${nixStore}/${encodeNix32(folded)}-${name}`
}

/** Computes the store path of a text file with references, such as a `.drv`. */
export function textFileNixPath(
  nixStore: NixStoreDirectory,
  name: string,
  { sha256, references }: { readonly sha256: string; readonly references: readonly string[] },
): string {
  return makePath(nixStore, ['text', ...references.toSorted()].join(':'), sha256, name)
}

/** Computes the store path of an added file or tree, from the hash of its NAR. `references` exclude its own path. */
export function sourceNixPath(
  nixStore: NixStoreDirectory,
  name: string,
  {
    sha256,
    references,
    hasSelf = false,
  }: {
    readonly sha256: string
    readonly references: readonly string[]
    readonly hasSelf?: boolean
  },
): string {
  const type = ['source', ...references.toSorted(), ...(hasSelf ? ['self'] : [])].join(':')
  return makePath(nixStore, type, sha256, name)
}

export function outputPath(
  nixStore: NixStoreDirectory,
  name: string,
  { output, sha256 }: { readonly output: string; readonly sha256: string },
): string {
  return makePath(nixStore, `output:${output}`, sha256, outputName(name, output))
}

const outputName = (name: string, output: string): string =>
  output === 'out' ? name : `${name}-${output}`

/** Computes the store path of a fixed output. An `r:` prefix on `algorithm` means that the NAR is hashed. */
export function fixedOutputPath(
  nixStore: NixStoreDirectory,
  name: string,
  { algorithm, hex }: { readonly algorithm: string; readonly hex: string },
): string {
  if (algorithm === 'r:sha256') return makePath(nixStore, 'source', hex, name)
  const inner = hash('sha256', `fixed:out:${algorithm}:${hex}:`, 'hex')
  return makePath(nixStore, 'output:out', inner, name)
}

export const isDerivation = (path: string): boolean => path.endsWith('.drv')
