/** The last jobs of examples/debian, for the packages in the subdirectories of `BUILT`. `IMAGE` is the CID of a root. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { defineGraph, path } from '@buildmesh/mesh/api'
import { addRepository } from '../../examples/debian/repository.ts'

const { BUILT = '', IMAGE = '', GROUP_SIZE } = process.env
const built = readdirSync(BUILT)
  .toSorted()
  .map((name) => [name, path(join(BUILT, name))] as const)

export default defineGraph((graph) =>
  addRepository(graph, built, { image: { cid: IMAGE } }, Number(GROUP_SIZE) || undefined),
)
