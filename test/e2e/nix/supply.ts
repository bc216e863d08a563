/** A farm with a member who may supply store paths and one who may not, and the means of a client that lies. */
import assert from 'node:assert/strict'
import { chmodSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { encodeClosure, type NixObject } from '../../../src/nix/archives/closure.ts'
import {
  closureFetchDerivation,
  EMPTY_IMAGE_TREE,
} from '../../../src/nix/graphs/mesh-derivation.ts'
import { hashNar } from '../../../src/nix/archives/nar.ts'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { refOfBytes, type BlobRef } from '../../../src/wire/core/digest.ts'
import { GraphJson, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { PathOriginView } from '../../../src/wire/jobs/nix-object-messages.ts'
import { send } from '../caches/cache-client.ts'
import { joinRoot } from '../join-root.ts'
import { freePort, tcp, type Daemon, type Desk, type Mesh } from '../meshes.ts'
import type { Contents } from './contents.ts'

export async function startFarm(mesh: Mesh, args: readonly string[] = []) {
  const ofRoot = { name: 'root', role: 'root,worker,store', listen: tcp(await freePort()) }
  const root = await mesh.start({ ...ofRoot, args })
  const member = async (name: string, ...flags: string[]): Promise<Daemon> => {
    await joinRoot(mesh, root, { name, role: 'client', flags })
    const node = await mesh.start({ name, listen: 'none' })
    await mesh.desk(node).untilReady('root')
    return node
  }
  const [ci, laptop] = [await member('ci', '--supply'), await member('laptop')]
  return { root, ofRoot, ci, laptop, member, operator: mesh.desk(root) }
}

/** Returns what `mesh why` says about a path, or undefined if the mesh has never had it. */
export async function whyOf(desk: Desk, path: string): Promise<PathOriginView | undefined> {
  const { code, stdout } = await desk.mesh('why', '--json', path)
  return code === 5 ? undefined : PathOriginView.parse(JSON.parse(stdout))
}

/** Builds `random` in the local store, and gives it the text `poison`. Its store then has no other record of it. */
export async function poison(own: Contents): Promise<string> {
  await own.build('random')
  const [path, { nix }] = [await own.path('random'), own]
  chmodSync(nix.root + path, 0o644)
  writeFileSync(nix.root + path, 'poison\n')
  const { nar } = await fileObject(path, 'poison\n')
  const registration = join(nix.directory, 'registration')
  writeFileSync(registration, `${path}\n${nar.sha256}\n${nar.sizeBytes}\n\n0\n`)
  await nix.lines('sh', '-c', `nix-store --load-db <${registration}`)
  return path
}

/** Lets Nix upload to the node's binary cache. */
export const logIn = (netrc: string, { directory }: Daemon): void =>
  writeFileSync(
    netrc,
    `machine 127.0.0.1 login any password ${readFileSync(bearerTokenPath(directory), 'latin1')}`,
  )

export type FileObject = NixObject & { readonly bytes: Uint8Array }

export async function fileObject(path: string, text: string, references: string[] = []) {
  const bytes = Buffer.from(text)
  const entry = { kind: 'file', ...refOfBytes(bytes), executable: false } as const
  return { path, entry, nar: await hashNar(entry, (_, take) => take(bytes)), references, bytes }
}

/** Calls a node's API as its own user does, with whatever that user likes. */
export class Liar {
  readonly #node: Daemon
  #count = 0

  constructor(node: Daemon) {
    this.#node = node
  }

  async call(method: string, path: string, body: object) {
    const isBlob = body instanceof Uint8Array
    const headers = { 'content-type': isBlob ? 'application/octet-stream' : 'application/json' }
    const options = { socketPath: this.#node.file.socket, method, headers }
    const answer = await send(`http://mesh${path}`, options, isBlob ? body : JSON.stringify(body))
    return { status: answer.status, text: String(answer.body) }
  }

  async blob(bytes: Uint8Array): Promise<BlobRef> {
    const ref = refOfBytes(bytes)
    assert((await this.call('PUT', `/cas/${ref.digest}`, bytes)).status < 300)
    await this.call('POST', '/api/blobs/announce', [ref])
    return ref
  }

  async closure(...objects: readonly FileObject[]) {
    const { entry, blobs } = encodeClosure(new Map(objects.map((one) => [one.path, one])))
    for (const bytes of [...objects.map((one) => one.bytes), ...blobs.map(([, one]) => one)])
      await this.blob(bytes)
    return entry
  }

  /** Reports an upload, and returns the code of its refusal, `discarded` or `taken`. */
  async upload(object: FileObject, upload: object = { signatures: [] }) {
    const { digest, size } = await this.closure(object)
    const objects = [{ path: object.path, closure: { digest, size }, upload }]
    const { text } = await this.call('POST', '/api/object-places', {
      objects,
      node: this.#node.file.peerId,
    })
    const { discarded, refusals } = JSON.parse(text)
    return refusals?.[0]?.code ?? (discarded.length > 0 ? 'discarded' : 'taken')
  }

  /** Returns a job that outputs `path`, from these files or by this narinfo. */
  async downloadOf(path: string, from: FileObject | string): Promise<Derivation> {
    await this.blob(EMPTY_IMAGE_TREE)
    const infos = await this.blob(Buffer.from(typeof from === 'string' ? from : ''))
    return closureFetchDerivation('lie', new Map([['out', path]]), {
      ...(typeof from !== 'string' && { it: { kind: 'entry', entry: await this.closure(from) } }),
      'recipe.narinfo': { kind: 'entry', entry: { kind: 'file', ...infos, executable: false } },
    })
  }

  /** Submits jobs, and returns what the node or `mesh wait` prints about them. */
  async submit(desk: Desk, ...derivations: Derivation[]): Promise<string> {
    const id = `r-liar${String((this.#count += 1)).padStart(4, '0')}${this.#node.file.name}`
    const graph = GraphJson.parse({
      v: 1,
      name: 'lie',
      derivations,
      wanted: derivations.map(({ name }) => name),
    })
    const { status, text } = await this.call('PUT', `/api/requests/${id}`, { graph })
    return status >= 400 ? text : (await desk.mesh('wait', '--json', id)).stdout
  }
}
