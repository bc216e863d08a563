/** Tests that the history of packages survives whole collections, new versions and restarts. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { Estimates } from '../../../src/scheduler/state/estimates.ts'
import { packageNameOf } from '../../../src/scheduler/state/package-name.ts'
import { snapshotRunStatistics } from '../../../src/scheduler/state/run-statistics.ts'
import type { RunMeasurement } from '../../../src/scheduler/state/run-summary.ts'
import { State } from '../../../src/scheduler/state/state.ts'
import { decodeObject, encodeObject } from '../../../src/wire/codec/cbor.ts'
import { NIX_STORE_BUILDER, type Derivation } from '../../../src/wire/jobs/derivation.ts'
import { JournalRecord } from '../../../src/wire/work/journal-records.ts'
import { derivation, GIB } from '../samples.ts'

const STORE_BUILD = { ...derivation('', { cpusMax: 64 }), builder: NIX_STORE_BUILDER }
const ofNix = (name: string, where = ''): Derivation => ({ ...STORE_BUILD, name, where })

const ran = (durationMs: number, more: Partial<RunMeasurement> = {}): RunMeasurement => ({
  kind: 'done',
  durationMs,
  memoryBytes: 0,
  diskBytes: 0,
  cpuShare: 1,
  ...more,
})

test('package-name: versions are left out, and what tells packages apart stays', () => {
  const names = {
    'llvm-19.1.7': 'llvm-*',
    'llvm-19.1.7-src': 'llvm-*-src',
    'hello-2.12.1.tar.gz': 'hello-*.tar.gz',
    'glibc-2.39-52': 'glibc-*',
    'bash-5.2p37': 'bash-*',
    'openssl-1.1.1w': 'openssl-*',
    'emacs-evil-1.15.0-2.5fc1677': 'emacs-evil-*',
    'guile-git-0.1-1.abcdef1': 'guile-git-*',
    'python3.12-numpy-2.1.3': 'python-numpy-*',
    'font-adobe-100dpi-1.0.4': 'font-adobe-100dpi-*',
    'libxml2-v2.13.5': 'libxml2-*',
    'systemd-256': 'systemd-*',
    'tzdata-2024a': 'tzdata-*',
    'zsh-z-0-unstable-2024-05-01': 'zsh-z-0-unstable-*',
    'ffmpeg-7.0-unstable-2024-05-01': 'ffmpeg-*-unstable-*',
    x264: 'x264',
    'stdenv-linux': 'stdenv-linux',
  }
  for (const [name, expected] of Object.entries(names)) assert.equal(packageNameOf(name), expected)
})

test('package-history: a new version learns from the old ones, and then has its own runs', () => {
  const estimates = new Estimates()
  const durationOf = (each: Derivation): unknown =>
    estimates.of(each).sampleCount && estimates.of(each).durationMs
  estimates.learn([ofNix('llvm-19.1.6')], ran(900_000, { memoryBytes: 10 * GIB }))
  assert.equal(durationOf(ofNix('llvm-19.1.7')), 900_000)
  assert.equal(estimates.of(ofNix('llvm-20.1.0')).memoryBytes, 12 * GIB)
  assert.equal(durationOf(derivation('llvm-19.1.7')), 900_000, 'also in a graph file')
  assert.equal(
    durationOf(ofNix('llvm-19.1.7-s7ff1gcz', '/nix/store/s7ff1gcz0000-llvm-19.1.7.drv')),
    900_000,
  )
  assert.equal(durationOf(ofNix('llvm-19.1.7-bindings')), 0)
  estimates.learn([ofNix('llvm-3.5')], ran(5_000))
  assert.equal(durationOf(ofNix('llvm-3.5')), 5_000)
  assert.equal(durationOf(ofNix('llvm-19.1.6')), 900_000)
})

test('package-history: the duration leaves out waits, and splits into a serial and a parallel part', () => {
  const estimates = new Estimates()
  // 100 s serial and 1,600 s parallel on 16 CPUs, and 300 s of waiting.
  estimates.learn([ofNix('a-1.0')], ran(500_000, { waitedMs: 300_000, jobs: 16, cpuShare: 3.4 }))
  assert.partialDeepStrictEqual(estimates.of(ofNix('a-1.1')), {
    durationMs: 200_000,
    durationP90Ms: 500_000,
    cpuShare: 8.5,
    scaling: { serialMs: 100_000, parallelMs: 1_600_000 },
  })
})

test('package-history: 100,000 packages are known in their next versions, also after a restart', () => {
  const [before, after] = [new State({}), new State({})]
  const count = 100_000
  for (let at = 0; at < count; at += 1) before.estimates.learn([ofNix(`p${at}-1.0`)], ran(1 + at))
  for (const record of snapshotRunStatistics(before, 0))
    after.evolve(decodeObject(JournalRecord, encodeObject(JournalRecord, record), 'record'))
  for (let at = 0; at < count; at += 1) {
    const next = ofNix(`p${at}-1.1`)
    assert.equal(after.estimates.of(next).durationMs, 1 + at)
    after.estimates.learn([next], ran(7))
  }
})

test('package-history: what 0.6 has recorded under a name is still used', () => {
  const estimates = new Estimates()
  estimates.restore('n llvm-19.1.6', [ran(900_000)])
  assert.equal(estimates.of(ofNix('llvm-19.1.6')).durationMs, 900_000)
})
