/**
 * A seeded history of a project: edits, headers that hide others, restored mtimes, a replaced compiler, damaged caches,
 * and `kill -9` of the resident process. Each object must equal the compiler's. `MESH_TEST_SEED` and `ROUNDS` choose another run.
 */
import assert from 'node:assert/strict'
import { globSync, readFileSync, statSync, truncateSync, writeFileSync } from 'node:fs'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { until } from '../../scripts/cluster.ts'
import { lacks } from '../support/needs.ts'
import { withWarmProcess } from '../support/warm-process.ts'
import { FIRST_SEED } from '../support/sample.ts'
import { lastBuild, projectDirectory, succeeds } from './compiles.ts'
import { openMesh } from './meshes.ts'

const SEED = FIRST_SEED + 95
const ROUNDS = Number(process.env['ROUNDS'] ?? 24)
const NAMES = ['a', 'b', 'c']
/** Facts about a file are kept only if it is older than this. */
const SETTLED_MS = 2_200

const SET_UP = `mkdir -p first/sub second/sub tools/lib spare
  for name in ${NAMES.join(' ')}; do
    printf '#include "%s.h"\\n#include <sub/all.h>\\nint %s = V + ALL + EXTRA + 0;\\n' $name $name >$name.c
    echo '#define V 0' >second/$name.h
  done
  printf '#define ALL 0\\n#ifndef EXTRA\\n#define EXTRA 0\\n#endif\\n' >second/sub/all.h
  printf 'all: ${NAMES.join('.o ')}.o\\nCFLAGS = -MD -Btools/lib/ -Inew -Ifirst -Isecond\\n' >Makefile
  # Two assemblers of one size that give different objects.
  cp "$(command -v as)" spare/as0; LC_ALL=C sed 's/\\.comment/.commenz/g' spare/as0 >spare/as1
  cp spare/as0 tools/lib/as`

const name = fc.constantFrom(...NAMES)
const value = fc.nat(2)
/** Replaces a file's bytes, and keeps its inode, size and mtime. */
const inPlace = (path: string, from: string) =>
  `touch -r ${path} spare/time; ${from} >spare/new; cat spare/new >${path}; touch -r spare/time ${path}`
const CHANGES = [
  fc.tuple(name, value).map(([one, to]) => `sed -i 's/+ .;/+ ${to};/' ${one}.c`),
  fc.tuple(name, value).map(([one, to]) => inPlace(`${one}.c`, `sed 's/+ .;/+ ${to};/' ${one}.c`)),
  fc.tuple(name, value).map(([one, to]) => inPlace(`second/${one}.h`, `echo '#define V ${to}'`)),
  fc
    .tuple(fc.constantFrom('.', 'new', 'first'), name, value)
    .map(
      ([place, one, to]) =>
        `mkdir -p ${place}; touch -r ${place} spare/time; echo '#define V 1${to}' >${place}/${one}.h; touch -r spare/time ${place}`,
    ),
  value.map((to) => `sed 's/ALL 0/ALL 2${to}/' second/sub/all.h >first/sub/all.h`),
  fc.constant('rm -rf new ?.h first/?.h first/sub/all.h'),
  fc.nat(1).map((at) => inPlace('tools/lib/as', `cat spare/as${at}`)),
  fc.constantFrom(`printf '*cpp:\\n+ -DEXTRA=5\\n\\n' >tools/lib/specs`, 'rm -f tools/lib/specs'),
]
const round = fc.record({
  changes: fc.array(fc.oneof(...CHANGES), { maxLength: 2 }),
  waits: fc.boolean(),
  kill: fc.constantFrom('never', 'before', 'before', 'during'),
  damage: fc.constantFrom(undefined, undefined, undefined, 'facts', 'record', 'answer'),
  localCpus: fc.constantFrom('0', ''),
})

test(
  `cc: each object of a project's history equals the compiler's (seed ${SEED})`,
  { skip: lacks('bash', 'gcc', 'make') },
  async (t) => {
    await using mesh = await openMesh(t)
    const desk = mesh.desk(await mesh.start({ name: 'one', role: 'root,worker,store' }))
    await desk.untilReady('one')
    using project = projectDirectory()
    using warm = withWarmProcess(desk)
    const cache = `${project.path}/spare/cache`
    const place = { directory: project.path, env: { ...desk.env, MESH_CC_CACHE: cache } }
    await succeeds(place, SET_UP)
    const kill = () => succeeds(place, `kill -9 ${warm.pid() ?? ''} 2>/dev/null; true`)
    const resultOf = async (make: string, env = {}) =>
      (await succeeds(place, `rm -f ?.[od]; ${make} -s CC=gcc && cksum ?.o && cat ?.d`, env)).stdout
    const objects = new Set<string>()
    const totals = { localHit: 0, remote: 0, local: 0 }
    for (const [at, one] of (
      await fc.sample(fc.noBias(round), { seed: SEED, numRuns: ROUNDS })
    ).entries()) {
      for (const change of one.changes) await succeeds(place, change)
      const changedAtMs = Date.now()
      if (one.waits)
        await until(
          'the files to settle',
          async () => Date.now() - changedAtMs > SETTLED_MS || undefined,
        )
      if (one.kill === 'before') await kill()
      for (const [count, path] of globSync(`${cache}/v1/*/*.${one.damage}`).entries())
        if (count % 2 === 0) truncateSync(path, statSync(path).size >> 1)
        else writeFileSync(path, readFileSync(path, 'latin1').replaceAll('1', '2'), 'latin1')
      const log = `${project.path}/spare/log${at}`
      const building = resultOf('mesh make -j', {
        MESH_CC_LOCAL_CPUS: one.localCpus,
        MESH_CC_LOG: log,
      })
      if (one.kill === 'during') {
        await until('a compile to begin', async () => globSync(log)[0])
        await kill()
      }
      const byMesh = await building
      assert.equal(byMesh, await resultOf('make'), `round ${at}: ${JSON.stringify(one)}`)
      objects.add(byMesh)
      const { counts } = await lastBuild(place)
      for (const outcome of ['localHit', 'remote', 'local'] as const)
        totals[outcome] += counts[outcome]
    }
    // A client that always fell back, or never had a hit, would pass too.
    assert(objects.size > ROUNDS / 4, `${objects.size} different results`)
    assert(totals.localHit > ROUNDS / 2 && totals.remote > 0, JSON.stringify(totals))
  },
)
