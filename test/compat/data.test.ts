/** This version goes on with the members, secrets, pins, results and waiting request that each release has left. */
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { releasesWith } from './released.ts'
import { checkStoredMesh } from './stored-mesh.ts'

for (const release of releasesWith('data'))
  test(`compat: this version goes on with the data of ${release}`, async (t) => {
    await using mesh = await openMesh(t)
    await checkStoredMesh(mesh, release)
  })
