/** Tests the aliases of system names. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { PROBE_ELF_TARGETS } from '../../../src/worker/probe/trial-program.ts'
import { normalizeNodeSelector } from '../../../src/client/options/node-selector.ts'
import {
  AnySystem,
  isHostSystem,
  KNOWN_SYSTEMS,
  KnownSystem,
  normalizeSystemName,
} from '../../../src/wire/core/systems.ts'

test('systems: aliases map to the canonical name', () => {
  const names: Readonly<Record<string, string>> = {
    'x86_64-linux':
      'x86_64-linux amd64 x86_64 x64 x86-64 linux/amd64 linux-x86_64 X86_64-linux x86_64-linux-gnu x86_64-pc-linux-gnu x86_64-unknown-linux-musl AMD64 amd64-linux linux-amd64',
    'aarch64-linux':
      'aarch64-linux arm64 aarch64 arm64-linux linux/arm64 linux/arm64/v8 aarch64-linux-gnu aarch64-none-linux-gnu ARM64',
    'i686-linux': 'i686-linux i686 i386 linux/386 i386-linux-gnu',
    'armv7l-linux': 'armv7l-linux armhf armv7 linux/arm/v7 arm-linux-gnueabihf',
    'powerpc64le-linux': 'powerpc64le-linux ppc64le ppc64el linux/ppc64le',
    'x86_64_x32-linux': 'x86_64_x32-linux',
    any: 'any ANY',
  }
  for (const [system, others] of Object.entries(names))
    for (const name of others.split(' ')) assert.equal(normalizeSystemName(name), system, name)
})

test('systems: canonical names are unchanged, because job keys contain them', () => {
  for (const system of KNOWN_SYSTEMS) assert.equal(normalizeSystemName(system), system)
  for (const system of PROBE_ELF_TARGETS.keys()) assert(KNOWN_SYSTEMS.includes(system), system)
})

test('systems: unknown names are not canonicalized, but some are valid hosts or targets', () => {
  // Each row is a name, whether it is a valid host, and whether it is a valid target.
  const others: readonly (readonly [string, boolean, boolean])[] = [
    ['amd65', false, true],
    ['sparc64-linux', false, true],
    ['avr-none', true, true],
    ['arm-none', true, true],
    ['aarch64-darwin', true, true],
    ['linux', false, true],
    ['linux/arm/v6', false, false],
    ['', false, false],
  ]
  for (const [text, isHost, isTarget] of others) {
    assert.equal(normalizeSystemName(text), undefined, text)
    assert.match(
      KnownSystem.safeParse(text).error?.issues[0]?.message ?? '',
      /a system such as .* x86_64-linux, aarch/,
    )
    assert.equal(isHostSystem(text), isHost, text)
    assert.deepEqual(AnySystem.safeParse(text).data, isTarget ? text : undefined, text)
  }
})

test('systems: node selectors accept system aliases', () => {
  assert.equal(
    normalizeNodeSelector('system=amd64,role=worker, system = arm64'),
    'system=x86_64-linux,role=worker, system =aarch64-linux',
  )
  for (const same of ['ci-*', 'system=aarch64-*', 'name=arm64', 'xsystem=amd64'])
    assert.equal(normalizeNodeSelector(same), same)
})
