/** The newest Nix, unmodified, with the mesh as its remote builder. */
import assert from 'node:assert/strict'
import { copyFileSync, cpSync, mkdirSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { MESH_SERVE } from '../support/programs.ts'
import { Userland } from './userland.ts'

test('nix: the newest nix-build uses the mesh', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const graph = join(mesh.directory, 'graph')
  cpSync(join(import.meta.dirname, '../e2e/nix'), graph, { recursive: true })
  mkdirSync(join(graph, 'bb/bin'), { recursive: true })
  copyFileSync('/bin/busybox', join(graph, 'bb/bin/busybox'))
  // Install only the standalone mesh-serve binary.
  const serve = join(mesh.directory, 'mesh-serve')
  const arch = process.arch === 'arm64' ? 'arm64' : 'x64'
  copyFileSync(join(MESH_SERVE, `../../dist/cli/warm/mesh-serve-${arch}`), serve)
  const nix = new Userland(mesh.directory)
  const config = 'substitute = false\nrequire-sigs = false\nsandbox = false'
  const builders = `ssh://localhost?remote-program=${serve} x86_64-linux,aarch64-linux - 100`
  const built = await nix.run(
    `cd ${graph}; nix --version; nix-build --no-out-link -j0 --builders '${builders}' graph.nix -A top`,
    { NIX_CONFIG: config, MESH_SOCKET: node.file.socket },
  )
  assert.equal(built.code, 0, built.stderr)
  assert.match(built.stdout, /\/nix\/store\/\w{32}-top/)
})
