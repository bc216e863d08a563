/** Measurements of this machine are plausible and bounded, and leave no files behind even when aborted. @mesh */
import assert from 'node:assert/strict'
import { mkdtempSync, readdirSync, rmSync, writeFileSync } from 'node:fs'
import { availableParallelism, tmpdir } from 'node:os'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../../../src/base/clock.ts'
import { measureScaling } from '../../../../../src/node/program/setup/measure/measure-scaling.ts'
import { takeMeasurements } from '../../../../../src/node/program/setup/measure/take-measurements.ts'

const clock = systemClock()

function emptyDirectory() {
  const directory = mkdtempSync(join(tmpdir(), 'mesh-measure-'))
  return { directory, [Symbol.dispose]: () => rmSync(directory, { recursive: true }) }
}

const optionsFor = (directory: string, signal: AbortSignal) => ({
  directory: join(directory, 'not/there/yet'),
  home: '/nowhere',
  machineRoot: '/nowhere',
  signal,
})

test('measure: measures this machine and leaves no files behind', async () => {
  using place = emptyDirectory()
  const steps: string[] = []
  const { machine, measured } = await takeMeasurements(
    { clock },
    {
      ...optionsFor(place.directory, new AbortController().signal),
      onStep: (step) => {
        steps.push(step)
        assert.equal(readdirSync(place.directory).length, 1, 'all is in one directory')
      },
    },
  )
  assert.deepEqual(readdirSync(place.directory), [])
  assert(steps.length >= 6, steps.join())
  assert(machine.cpus >= 1 && machine.cpus <= availableParallelism())
  assert(machine.disk.freeBytes <= machine.disk.totalBytes)
  assert.deepEqual(measured.scaling[0], { threads: 1, times: 1 })
  assert.equal(measured.scaling.at(-1)?.threads, machine.cpus)
  assert(measured.speed > 0 && measured.busyCpus >= 0)
  const { writeBytesPerS, readBytesPerS, filesPerS, syncMs } = measured.disk
  for (const figure of [writeBytesPerS, readBytesPerS, filesPerS]) assert(figure > 0)
  assert(syncMs >= 0)
  const isolations = measured.starts.map(({ isolation }) => isolation)
  assert.deepEqual(isolations, machine.walls.method === 'none' ? ['host'] : ['host', 'namespace'])
  for (const { error, ms } of measured.starts)
    assert(error === undefined && ms !== undefined, error)
})

test('measure: aborting at any step leaves no files behind', async () => {
  for (const at of ['the load', 'the disk']) {
    using place = emptyDirectory()
    const ending = new AbortController()
    const reason = new Error('enough')
    const measuring = takeMeasurements(
      { clock },
      {
        ...optionsFor(place.directory, ending.signal),
        onStep: (step) => (step.includes(at) ? ending.abort(reason) : undefined),
      },
    )
    await assert.rejects(measuring, reason, at)
    assert.deepEqual(readdirSync(place.directory), [], at)
  }
})

test('measure: aborting stops running threads', async () => {
  const ending = new AbortController()
  const reason = new Error('enough')
  const measuring = measureScaling(2, {
    signal: ending.signal,
    onRound: () => void setImmediate(() => ending.abort(reason)),
  })
  await assert.rejects(measuring, reason)
})

test('measure: fails if a file blocks the path of the data directory', async () => {
  using place = emptyDirectory()
  writeFileSync(join(place.directory, 'not'), '')
  const measuring = takeMeasurements(
    { clock },
    { ...optionsFor(place.directory, new AbortController().signal), onStep() {} },
  )
  await assert.rejects(measuring, { code: 'MESH0104', message: /not is no directory/ })
})
