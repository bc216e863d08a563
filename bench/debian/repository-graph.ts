/** The graph of examples/debian, whose `repository` collects the subdirectories of `BUILT` instead of its own builds. */
import { readdirSync } from 'node:fs'
import { join } from 'node:path'
import { defineGraph, path } from '@buildmesh/mesh/api'
import example, { indexer, release } from '../../examples/debian/graph.ts'
import { addRepository } from '../../examples/debian/repository.ts'

const { BUILT = '', GROUP_SIZE } = process.env
const built = readdirSync(BUILT)
  .toSorted()
  .map((name) => [name, path(join(BUILT, name))] as const)
const needs = example.derivation?.['repository']?.needs
const { derivation } = defineGraph((graph) =>
  addRepository(graph, built, {
    needs,
    indexer,
    release,
    ...(GROUP_SIZE && { groupSize: Number(GROUP_SIZE) }),
  }),
)

export default { ...example, derivation: { ...example.derivation, ...derivation } }
