/** Signed store objects and a binary cache for them, which need no Nix. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { generateKeyPairSync, randomBytes } from 'node:crypto'
import { readFileSync } from 'node:fs'
import { constants, gzipSync, zstdCompressSync } from 'node:zlib'
import { GuixSigner } from '../../../src/nix/caches/guix-signature.ts'
import { streamNar } from '../../../src/nix/archives/nar.ts'
import {
  fingerprintOf,
  nixHash,
  printNarInfo,
  publicKeyFromSecret,
  signText,
  type NarInfo,
} from '../../../src/nix/caches/narinfo.ts'
import { encodeNix32 } from '../../../src/nix/encoding/nix32.ts'
import { hashPartOfPath } from '../../../src/nix/encoding/store-path.ts'
import { refOfBytes, sha256 } from '../../../src/wire/core/digest.ts'
import { encodeTree } from '../../../src/wire/core/tree.ts'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { serve } from '../../support/http-server.ts'
import type { Daemon } from '../meshes.ts'

const { d = '', x = '' } = generateKeyPairSync('ed25519').privateKey.export({ format: 'jwk' })
const SECRET = `up-1:${Buffer.concat([d, x].map((half) => Buffer.from(half, 'base64url'))).toString('base64')}`
export const UPSTREAM_KEY = publicKeyFromSecret(SECRET)
const GUIX = new GuixSigner('up', randomBytes(32))
const GUIX_KEY = /#(\w+)#/.exec(GUIX.publicKey)?.[1] ?? ''
const COMPRESSORS = {
  none: (nar: Buffer) => nar,
  zstd: (nar: Buffer) => zstdCompressSync(nar, { params: { [constants.ZSTD_c_checksumFlag]: 1 } }),
  gzip: (nar: Buffer) => gzipSync(nar),
  xz: (nar: Buffer) => execFileSync('xz', ['-0'], { input: nar, maxBuffer: Infinity }),
}

export interface Made {
  readonly info: NarInfo
  readonly files: readonly Buffer[]
  readonly nar: Buffer
  archive: Buffer
  /** The narinfo, if it is not that of Nix. */
  readonly text?: string
}

export const fileOf = (bytes: Buffer) => ({ sha256: sha256(bytes), sizeBytes: bytes.length })

/** A signed directory with a small file, and one of twice `halfBytes` that compresses to half. */
export async function make(
  compression: keyof typeof COMPRESSORS,
  halfBytes: number,
  path = `/nix/store/${encodeNix32(randomBytes(20))}-made`,
  references: readonly string[] = [],
): Promise<Made> {
  const files = [100, halfBytes].map((count) => Buffer.from(randomBytes(count).toString('hex')))
  const listing = encodeTree(
    files.map((bytes, at) => ({
      name: `file-${at}`,
      entry: { kind: 'file', ...refOfBytes(bytes), executable: at === 0 },
    })),
  )
  const blobs = new Map([listing, ...files].map((bytes) => [sha256(bytes), bytes]))
  const pieces: Buffer[] = []
  await streamNar(
    { kind: 'dir', ...refOfBytes(listing) },
    ({ digest }, take) => take(blobs.get(digest) ?? assert.fail()),
    async (piece) => void pieces.push(Buffer.from(piece)),
  )
  const nar = Buffer.concat(pieces)
  const archive = COMPRESSORS[compression](nar)
  const described = { path, nar: fileOf(nar), references }
  const file = fileOf(archive)
  const signatures = [signText(fingerprintOf(described), SECRET)]
  const info = { ...described, url: `nar/${nixHash(file)}.nar`, compression, file, signatures }
  return { info, files, nar, archive }
}

export function signedForGuix(made: Made): Made {
  const { path, nar, url, compression } = made.info
  const signed = `StorePath: ${path}\nNarHash: sha256:${nixHash(nar)}\nNarSize: ${nar.sizeBytes}\nReferences: \n`
  return {
    ...made,
    text: `${signed}${GUIX.line(signed)}\nURL: ${url}\nCompression: ${compression}\n`,
  }
}

/** A binary cache. While `gate` is pending, it sends only the first half of each archive. */
export async function openUpstream(objects: readonly Made[]) {
  const state = { gate: Promise.resolve(), objects }
  const server = await serve(({ url }, response) => {
    const described = state.objects.find(
      ({ info }) => url === `/${hashPartOfPath(info.path)}.narinfo`,
    )
    const archive = state.objects.find(({ info }) => url === `/${info.url}`)?.archive
    if (described !== undefined) response.end(described.text ?? printNarInfo(described.info))
    else if (archive === undefined) response.writeHead(404).end()
    else {
      const half = archive.length >> 1
      response.write(archive.subarray(0, half))
      void (response.req.method === 'HEAD' ? Promise.resolve() : state.gate).then(() =>
        response.end(archive.subarray(half)),
      )
    }
  })
  const args = [
    '--upstream',
    server.origin,
    '--upstream-key',
    UPSTREAM_KEY,
    '--upstream-key',
    GUIX_KEY,
  ]
  return Object.assign(server, {
    state,
    options: { name: 'one', role: 'root,store', args },
    downloadsOf: ({ info }: Made): number =>
      server.requests.filter(({ method, url }) => method === 'GET' && url === `/${info.url}`)
        .length,
  })
}

export async function upload(node: Daemon, { info, archive }: Made): Promise<number> {
  const password = readFileSync(bearerTokenPath(node.directory), 'latin1').trim()
  const put = async (name: string, body: Buffer | string): Promise<number> => {
    const headers = { authorization: `Basic ${btoa(`any:${password}`)}` }
    const response = await fetch(`${node.file.http}/nix/${name}`, { method: 'PUT', headers, body })
    await response.text()
    return response.status
  }
  await put(info.url, archive)
  return put(`${hashPartOfPath(info.path)}.narinfo`, printNarInfo(info))
}
