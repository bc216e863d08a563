/** A mirror that counts its requests, and a graph whose input is named by its CID. */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { TestContext } from 'node:test'
import { request } from 'undici'
import { cidOf, sha256 } from '../../src/wire/core/digest.ts'
import type { Daemon, Desk } from './meshes.ts'

export interface CountingMirror {
  /** The arguments that give a node this mirror. */
  readonly args: readonly string[]
  /** The requests for the file so far. */
  readonly asked: { HEAD: number; GET: number }
}

/** Serves `served` under the digest of `file`. */
export async function startMirror(
  t: TestContext,
  file: Uint8Array,
  served: Uint8Array = file,
): Promise<CountingMirror> {
  const digest = sha256(file)
  const asked = { HEAD: 0, GET: 0 }
  const server = createServer(({ url = '', method }, response) => {
    if (!url.endsWith(digest)) return void response.writeHead(404).end()
    asked[method === 'HEAD' ? 'HEAD' : 'GET'] += 1
    response.writeHead(200, { 'content-length': served.byteLength }).end(served)
  }).listen(0, '127.0.0.1')
  await once(server, 'listening')
  t.after(() => server.close().closeAllConnections())
  const address = server.address()
  assert(typeof address === 'object' && address !== null)
  return { args: ['--mirror', `http://127.0.0.1:${address.port}/`], asked }
}

export const cidInput = (file: Uint8Array, more = ''): string =>
  `{ cid = "${cidOf(sha256(file))}"${more} }`

/** Writes a graph whose output `sum` is the sha256 of the input, or of the file `below` it. */
export const writeSumGraph = (desk: Desk, input: string, below = ''): string =>
  desk.write(
    'g.mesh.toml',
    `mesh = 1
[derivation.sum]
builder = "/bin/sh"
args = ["-c", "sha256sum < $data${below} | head -c 64 > $out"]
inputs.data = ${input}
run.cache = false
`,
  )

export async function buildsSum(desk: Desk, file: Uint8Array): Promise<void> {
  const { code, stderr } = await desk.mesh('submit', 'g.mesh.toml')
  assert.equal(code, 0, stderr)
  assert.equal(desk.read('result/sum'), sha256(file))
}

/** Returns the bytes of blobs that the node has sent and received. */
export async function movedBytes(daemon: Daemon): Promise<number> {
  const { body } = await request(`${daemon.file.http}/metrics`)
  const lines = (await body.text())
    .split('\n')
    .filter((line) => line.startsWith('mesh_transfer_bytes_total{'))
  assert(lines.length > 0)
  return lines.reduce((sum, line) => sum + Number(line.split(' ').at(-1)), 0)
}
