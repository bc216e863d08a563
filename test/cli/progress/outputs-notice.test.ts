/** Progress notices while submit downloads outputs. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import {
  DOWNLOAD_NOTICE_INTERVAL_MS,
  OutputDownloadNotifier,
} from '../../../src/cli/progress/outputs-notice.ts'
import { sha } from '../../scheduler/samples.ts'
import { SimClock } from '../../sim/sim-clock.ts'

test('outputs: download progress is printed every ten seconds until the end', async () => {
  const clock = new SimClock()
  const said: string[] = []
  const pass = (ms: number): void => {
    const untilMs = clock.nowMs() + ms
    while (clock.step(untilMs));
  }
  {
    using notice = new OutputDownloadNotifier(clock, { notice: (text) => void said.push(text) })
    pass(DOWNLOAD_NOTICE_INTERVAL_MS - 1)
    assert.deepEqual(said, [])
    const read = notice.counting(async function* () {
      yield new Uint8Array(2 ** 20)
      yield new Uint8Array(2 ** 20)
    })
    let bytes = 0
    for await (const part of read({ digest: sha('any'), size: 2 ** 21 })) bytes += part.byteLength
    assert.equal(bytes, 2 ** 21)
    pass(1)
    assert.deepEqual(said, ['downloading the outputs: 2 MiB written'])
  }
  pass(10 * DOWNLOAD_NOTICE_INTERVAL_MS)
  assert.equal(said.length, 1)
})
