/**
 * Builds LevelDB as one job, with its own Makefile. Idle workers run the compiles that wait for a CPU.
 *
 *   mesh submit examples/leveldb/package.ts
 */
import { join } from 'node:path'
import { defineGraph, path } from '@buildmesh/mesh/api'
import { sourcesDirectory } from './steps.ts'

export default defineGraph((graph) => {
  graph.derivation('leveldb', {
    builder: '/bin/sh',
    args: [
      '-euc',
      `cp -r "$src" source; cd source; chmod -R u+wx .
      make -s -j6 out-static/libleveldb.a
      cp out-static/libleveldb.a "$out"`,
    ],
    // The C binding does not compile in this copy of LevelDB.
    inputs: {
      src: path(join(sourcesDirectory(), 'leveldb/leveldb-1.20'), { exclude: ['db/c.cc'] }),
    },
    needs: { cpus: { max: 64, jobs: 'max' } },
    sealed: process.env['LEVELDB_SEALED'] !== 'no',
  })
})
