/** Container images made by hand, in the forms in which Docker saves them. */
import { createHash } from 'node:crypto'
import { END, header } from './tar-archive.ts'

/** Paths and contents. */
export type Files = Map<string, Buffer>

interface Descriptor {
  readonly digest: string
  readonly size: number
}

const hexOf = (bytes: Buffer, algorithm = 'sha256'): string =>
  createHash(algorithm).update(bytes).digest('hex')

export const json = (value: unknown): Buffer => Buffer.from(JSON.stringify(value))

const longName = (path: string): Buffer[] =>
  path.length > 100 ? [header('././@LongLink', { type: 'L', body: path })] : []

export const tarOf = (files: Iterable<readonly [string, Buffer | string]>): Buffer =>
  Buffer.concat([
    ...[...files].flatMap(([path, body]) => [...longName(path), header(path, { body })]),
    END,
  ])

export const configOf = (layers: readonly Buffer[], more: object = {}): Buffer =>
  json({
    os: 'linux',
    architecture: 'amd64',
    rootfs: { type: 'layers', diff_ids: layers.map((layer) => `sha256:${hexOf(layer)}`) },
    ...more,
  })

/** `docker save` before Docker 25: layers are named by ids, and the config by its digest. */
export function legacySave(layers: readonly Buffer[], more: object = {}): Files {
  const config = configOf(layers, more)
  const Config = `${hexOf(config)}.json`
  const named = layers.map((layer, at): [string, Buffer] => [`${at}/layer.tar`, layer])
  const manifest = [{ Config, RepoTags: null, Layers: named.map(([path]) => path) }]
  return new Map([...named, [Config, config], ['manifest.json', json(manifest)]])
}

export class Layout {
  readonly files: Files = new Map([['oci-layout', json({ imageLayoutVersion: '1.0.0' })]])
  readonly #algorithm: string

  constructor(algorithm = 'sha256') {
    this.#algorithm = algorithm
  }

  blob(bytes: Buffer): Descriptor {
    const hex = hexOf(bytes, this.#algorithm)
    this.files.set(`blobs/${this.#algorithm}/${hex}`, bytes)
    return { digest: `${this.#algorithm}:${hex}`, size: bytes.byteLength }
  }

  image(config: Buffer, layers: readonly Buffer[]): Descriptor {
    return this.blob(
      json({ config: this.blob(config), layers: layers.map((one) => this.blob(one)) }),
    )
  }

  /** Writes `index.json`. */
  with(...manifests: readonly object[]): Files {
    return new Map(this.files).set('index.json', json({ schemaVersion: 2, manifests }))
  }
}

export const pathOf = ({ digest }: Descriptor): string => `blobs/${digest.replace(':', '/')}`
