/** The last release takes at most 64 outputs, so a wider derivation is refused while such a node is connected. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { openMesh, submitted, type Desk } from '../e2e/meshes.ts'
import { openNix, type Nix } from '../e2e/nix/nix.ts'
import { releasedPrograms } from './released.ts'

/** Submits a derivation `of-N` for each count. Each of its outputs refers to the one before. */
async function submit(nix: Nix, desk: Desk, ...counts: number[]): Promise<string[]> {
  const drvs = await nix.lines(
    'nix-instantiate',
    '-E',
    `with import ./prelude.nix; map (count: mk "of-\${toString count}"
      { outputs = builtins.genList (n: "o\${toString n}") count; }
      ''last=; for name in $outputs; do eval path=\\$$name; echo $last > $path; last=$path; done'')
      [ ${counts.join(' ')} ]`,
  )
  const files = drvs.map((drv) => nix.root + drv)
  const { outputs, leftOut = [] } = submitted(await desk.mesh('submit', '-k', '--json', ...files))
  return [
    ...Object.entries(outputs).map(([name, made]) => `${name}: ${Object.keys(made).length}`),
    ...leftOut.map(({ target, message }) => `${target}: ${message.split(': ').at(-1)}`),
  ]
}

test('compat: a root of the last release gets no wide job', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const programs = await releasedPrograms()
  const old = await mesh.start({
    name: 'old',
    role: 'root,worker,store',
    isProcess: true,
    programs,
  })
  assert.deepEqual(await submit(nix, mesh.desk(old), 64, 65), ['of-64: 64', 'of-65: upgrade old'])
})

test('compat: wide jobs pass a relay, until an older worker joins', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const root = await mesh.start({ name: 'root', role: 'root,store' })
  const relay = await mesh.start({ name: 'relay', role: 'relay', parents: [root] })
  const worker = await mesh.start({ name: 'new', role: 'worker', parents: [relay] })
  const desk = mesh.desk(worker)
  await desk.untilReady('relay', 'new')
  assert.deepEqual(await submit(nix, desk, 100), ['of-100: 100'])

  const programs = await releasedPrograms()
  await mesh.start({ name: 'old', role: 'worker', parents: [relay], isProcess: true, programs })
  await desk.untilReady('old')
  assert.deepEqual(await submit(nix, desk, 2, 65), ['of-2: 2', 'of-65: upgrade old'])
})
