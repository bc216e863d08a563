/** Workers with virtual machines, and builds in them. */
import assert from 'node:assert/strict'
import { copyFileSync, mkdirSync, readdirSync, symlinkSync } from 'node:fs'
import { join } from 'node:path'
import { z } from 'zod'
import { NodeView } from '../../../src/wire/api/api.ts'
import { GUEST_KERNEL, lacks } from '../../support/needs.ts'
import { submitted, until, type Desk } from '../meshes.ts'

export const lacksGuests = lacks(
  'qemu-system-x86_64',
  'mke2fs',
  'cc',
  '/bin/busybox',
  'a kernel for guests',
)
export const WITH_GUESTS = ['--vm', '--vm-kernel', GUEST_KERNEL]
/** An emulated boot takes 10 s of a CPU, which it may have to share with many tests. */
export const BOOT_MS = 600_000

/** Waits for the node's test boot of `system`, and fails with the reason if it did not work. */
export async function untilGuests(
  desk: Desk,
  name: string,
  system = 'x86_64-linux',
): Promise<NodeView> {
  const factOf = (node: NodeView) => node.facts?.find((fact) => fact.name === `vm ${system}`)
  const tried = await until(
    `the trial boot on ${name}`,
    async () => {
      const node = (await desk.ask(z.array(NodeView), '/api/nodes'))?.find(
        (one) => one.name === name,
      )
      return node?.state === 'ready' && factOf(node) !== undefined ? node : undefined
    },
    BOOT_MS,
  )
  assert.notEqual(factOf(tried)?.value, 'no', factOf(tried)?.how)
  return tried
}

/** Creates the image `{ path = "box" }`, which contains only busybox, in the client's directory. */
export function makeBox({ directory }: Desk): void {
  mkdirSync(join(directory, 'box/usr/bin'), { recursive: true })
  symlinkSync('usr/bin', join(directory, 'box/bin'))
  copyFileSync('/bin/busybox', join(directory, 'box/usr/bin/busybox'))
  symlinkSync('busybox', join(directory, 'box/usr/bin/sh'))
}

/** A derivation with a shell script. `more` are further lines of its table. */
export const scripted = (name: string, script: string, ...more: readonly string[]): string =>
  [
    `[derivation.${name}]`,
    'builder = "/bin/sh"',
    `args = ["-ec", '''${script}''']`,
    ...more,
    '',
  ].join('\n')

export const IN_VM = 'needs.isolation = "vm"'
export const IN_BOX = 'needs.image = { path = "box" }'
export const AS_ROOT = 'run.root = true'

export const graphAt = (desk: Desk, ...derivations: readonly string[]): string =>
  desk.write('graph.mesh.toml', ['mesh = 1', ...derivations].join('\n'))

export async function build(desk: Desk, ...derivations: readonly string[]) {
  const file = graphAt(desk, ...derivations)
  const ended = await desk.mesh('submit', file, '--json', '--keep-going')
  assert(ended.code <= 1, ended.stdout)
  return submitted(ended)
}

/** Builds the derivations and asserts that none fails. */
export async function built(desk: Desk, ...derivations: readonly string[]) {
  const told = await build(desk, ...derivations)
  assert.deepEqual(told.failures, [])
  return told
}

/** Waits until the worker has no directory of an attempt, and no quarantine. */
export async function untilClean(
  desk: Desk,
  worker: { name: string; directory: string },
): Promise<void> {
  await until(
    'the directories of attempts to be removed',
    async () =>
      readdirSync(join(worker.directory, 'build')).every((name) => name.startsWith('spare-')) ||
      undefined,
  )
  const nodes = await desk.ask(z.array(NodeView), '/api/nodes')
  assert.equal(nodes?.find(({ name }) => name === worker.name)?.state, 'ready')
}
