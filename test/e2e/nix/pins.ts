/** Pins of store paths, and stores that are filled until only what is held stays. */
import assert from 'node:assert/strict'
import { randomBytes } from 'node:crypto'
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import { bearerTokenPath } from '../../../src/node/api/web/web-authenticator.ts'
import { Storage } from '../../../src/wire/blobs/storage.ts'
import { parseCid } from '../../../src/wire/core/digest.ts'
import { PathPin } from '../../../src/wire/jobs/path-pins.ts'
import { submitted, until, type Daemon, type Desk } from '../meshes.ts'
import { printed } from '../roots/several-roots.ts'
import type { Contents } from './contents.ts'
import { Nix } from './nix.ts'

export const QUOTA = ['--quota', '12MiB']
export const Made = PathPin.extend({ cid: z.string(), replaced: PathPin.optional() })

export const pin = async (desk: Desk, ...args: string[]) =>
  Made.parse(JSON.parse(await printed(desk, 'pin', '--json', ...args)))
export const pins = async (desk: Desk) => (await desk.ask(z.array(PathPin), '/api/path-pins')) ?? []

export const untilStores = (desk: Desk, ...names: string[]) =>
  until(names.join(), async () => {
    const nodes = await desk.ask(z.array(z.object({ name: z.string() })), '/api/nodes')
    return names.every((name) => nodes?.some((node) => node.name === name)) || undefined
  })

export const untilKept = (desk: Desk, ...names: string[]) =>
  until(`the pin on ${names.join()}`, async () =>
    (await pins(desk)).find(({ stores }) => stores.toSorted().join() === names.join()),
  )

/** Writes more than the quota, so that only what is held stays. */
export async function fill(desk: Desk, fileBytes = 2 * 1024 ** 2): Promise<void> {
  for (let round = 0; round < 18; round++) {
    writeFileSync(join(desk.directory, 'filler'), randomBytes(fileBytes))
    await printed(desk, 'put', 'filler')
  }
}

export async function outputCid(own: Contents, desk: Desk, name: string): Promise<string> {
  const { outputs } = submitted(await own.submit(desk, name))
  const [cid] = JSON.stringify(outputs).match(/bafyrei\w+/) ?? []
  assert(cid !== undefined, JSON.stringify(outputs))
  return cid
}

/** Pins a CID on one node only, as 0.6 did. */
export async function pinOnNode({ directory, file }: Daemon, cid: string): Promise<void> {
  const token = readFileSync(bearerTokenPath(directory), 'latin1').trim()
  const response = await fetch(`${file.http}/api/pins`, {
    method: 'POST',
    headers: { authorization: `Bearer ${token}`, 'content-type': 'application/json' },
    body: JSON.stringify({ digest: parseCid(cid)?.digest, kind: 'dir', label: '' }),
  })
  assert.equal(response.status, 200, await response.text())
}

/** Returns what a new Nix store gets for the path, and for the first file of the library that it refers to. */
export async function copied(node: Daemon, directory: string, path: string): Promise<string[]> {
  const nix = new Nix(directory)
  await nix.lines('nix', 'copy', '--no-check-sigs', '--from', `${node.file.http}/nix`, path)
  const [first = '', seen = ''] = readFileSync(nix.root + path, 'utf8').split('\n')
  return [seen, readFileSync(`${nix.root}${first.split(' ')[0]}/lib/1`, 'utf8').trimEnd()]
}

export const untilPinned = (desk: Desk, blobCount: number) =>
  until(
    `${blobCount} pinned blobs`,
    async () =>
      (await desk.ask(Storage, '/api/storage'))?.classes.pinned.count === blobCount || undefined,
  )
