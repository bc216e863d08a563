/** The commands of a checkout use the native client and a resident process. */
import assert from 'node:assert/strict'
import { appendFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { until } from '../../../scripts/cluster.ts'
import { succeeds } from '../../e2e/compiles.ts'
import { lacks } from '../../support/needs.ts'
import { withWarmProcess } from '../../support/warm-process.ts'
import { Workplace } from '../mesh-process.ts'

test(
  'checkout: compiles use a resident process, which exits when a source of mesh changes',
  { skip: lacks('bash', 'gcc') },
  async () => {
    using place = new Workplace({ MESH_CC_LOCAL: '1', ROOT: join(import.meta.dirname, '../../..') })
    using warm = withWarmProcess(place)
    place.write('a.c', 'int a;\n')
    const { stdout } = await succeeds(
      place,
      `set -e
    cp -r "$ROOT"/{bin,src,scripts,package.json} .
    mkdir node_modules; ln -s "$ROOT"/node_modules/* node_modules
    PATH=$ROOT/node_modules/.bin:$PATH scripts/prepare.sh
    bin/mesh with -- sh -c 'gcc -c a.c && gcc -c a.c && test -s a.o && cat "$(dirname "$(command -v gcc)")/.gcc.command"'`,
    )
    assert.match(stdout, /^\S+\/mesh-client\b.*\/main\.ts/m)
    await until('the resident process', async () => warm.pid())
    await until('the resident process to exit', async () => {
      appendFileSync(join(place.directory, 'src/base/units.ts'), '\n')
      return warm.pid() === undefined || undefined
    })
    // Neither bin/mesh nor the launchers use a client that is older than one of its parts.
    const { stdout: launcher } = await succeeds(
      place,
      `touch -d tomorrow src/cli/warm/client/protocol.c
    bin/mesh with -- sh -c 'head -1 "$(command -v gcc)"'`,
    )
    assert.deepEqual([launcher, warm.pid()], ['#!/bin/sh\n', undefined])
  },
)
