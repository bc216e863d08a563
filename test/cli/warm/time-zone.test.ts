/** A compile with `__DATE__` follows a change of /etc/localtime, although a resident process reads the zone once. @root */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openPlace } from '../../compile/local-place.ts'
import { succeeds } from '../../e2e/compiles.ts'
import { lacks } from '../../support/needs.ts'

/**
 * The zones are 26 hours apart, so they never have the same day. All compiles are in one mount namespace, since each
 * namespace has its own resident process.
 */
const SCRIPT = `#!/bin/sh -eu
mkdir layer
mount -t tmpfs tmpfs layer
mkdir layer/upper layer/work
mount -t overlay -o lowerdir=/etc,upperdir=layer/upper,workdir=layer/work overlay /etc
unset TZ
for zone in GMT+12 GMT-14; do
  ln -sfn /usr/share/zoneinfo/Etc/$zone /etc/localtime
  gcc -c day.c -o $zone.before
  mesh with -- gcc -c day.c -o day.o
  gcc -c day.c -o $zone.after
  mv day.o $zone.mesh
done
`

test(
  "resident process: after /etc/localtime changes, __DATE__ is the new zone's day",
  {
    skip:
      process.geteuid?.() === 0
        ? lacks('bash', 'gcc', 'unshare', '/usr/share/zoneinfo/Etc/GMT+12')
        : 'only root mounts over /etc',
    timeout: 120_000,
  },
  async () => {
    using opened = openPlace({ 'day.c': 'char day[] = __DATE__;\n', 'zones.sh': SCRIPT })
    const { place, warm } = opened
    await succeeds(place, 'unshare --mount --propagation private ./zones.sh')
    assert.notEqual(warm.pid(), undefined)
    const dayIn = (file: string): string =>
      /[A-Z][a-z]{2} [ \d]\d \d{4}/.exec(
        readFileSync(join(place.directory, file), 'latin1'),
      )?.[0] ?? assert.fail(`${file} has no date`)
    assert.notEqual(dayIn('GMT+12.mesh'), dayIn('GMT-14.mesh'))
    for (const zone of ['GMT+12', 'GMT-14']) {
      // Midnight may pass between the compiles.
      const days = [dayIn(`${zone}.before`), dayIn(`${zone}.after`)]
      assert(
        days.includes(dayIn(`${zone}.mesh`)),
        `${zone}: ${dayIn(`${zone}.mesh`)}, not ${days[0]}`,
      )
    }
  },
)
