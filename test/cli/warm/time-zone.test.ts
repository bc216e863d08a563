/** A compile with `__DATE__` follows a change of /etc/localtime, although a resident process reads the zone once. @root */
import assert from 'node:assert/strict'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openPlace } from '../../compile/local-place.ts'
import { succeeds } from '../../e2e/compiles.ts'
import { lacks } from '../../support/needs.ts'
import { warmPidsIn } from '../../support/warm-process.ts'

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
ln -sfn /usr/share/zoneinfo/Etc/UTC /etc/localtime
for zone in GMT+12 GMT-14; do
  $CHANGE /usr/share/zoneinfo/Etc/$zone /etc/localtime
  gcc -c day.c -o $zone.before
  mesh with -- gcc -c day.c -o day.o
  gcc -c day.c -o $zone.after
  mv day.o $zone.mesh
done
`

// A container often has its host's zone by a mount, which leaves the link's target with the name of another zone.
for (const CHANGE of ['ln -sfn', 'mount --bind'])
  test(
    `resident process: after ${CHANGE} changes /etc/localtime, __DATE__ is the new zone's day`,
    {
      skip:
        process.geteuid?.() === 0
          ? lacks('bash', 'gcc', 'unshare', '/usr/share/zoneinfo/Etc/GMT+12')
          : 'only root mounts over /etc',
    },
    async () => {
      using opened = openPlace({ 'day.c': 'char day[] = __DATE__;\n', 'zones.sh': SCRIPT })
      const { place } = opened
      await succeeds(place, 'unshare --mount --propagation private ./zones.sh', { CHANGE })
      assert.equal(warmPidsIn(place.env['XDG_RUNTIME_DIR'] ?? '').length, 2, 'one for each zone')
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
