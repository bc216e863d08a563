/** The flags of a daemon, and starts that use the compiled modules of Node. */
import assert from 'node:assert/strict'
import { execFileSync } from 'node:child_process'
import { readFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { tuneV8 } from '../../../src/node/process/v8-flags.ts'
import { StepClock } from '../../store/support.ts'

const ROOT = join(import.meta.dirname, '../../..')

test('v8-flags: the heap grows by half, but not while a thread starts', () => {
  const clock = new StepClock()
  const flags = new Map<string, string>()
  const onThread = tuneV8(clock, (flag) => {
    const [name = '', value = ''] = flag.split('=')
    flags.set(name, value)
  })
  const growthAfter = (ms: number) => {
    clock.step(ms)
    return flags.get('--heap-growing-percent')
  }
  assert.equal(growthAfter(0), '50')
  onThread()
  clock.step(500)
  onThread()
  assert.deepEqual([growthAfter(999), growthAfter(1)], ['0', '50'])
})

test('v8-flags: with the flags of the launcher V8 takes the compiled modules of Node, once they are reset', () => {
  const launcher = readFileSync(join(ROOT, 'bin/mesh-node'), 'utf8')
  const flags = /part=node flags='(.+?)'/.exec(launcher)?.[1]?.split(' ') ?? assert.fail()
  const module = join(ROOT, 'src/node/process/v8-flags.ts')
  const tagAfter = (given: readonly string[], code: string): string => {
    const tell = `${code}; console.log(v8.cachedDataVersionTag())`
    return execFileSync(process.execPath, [...given, '-e', tell], { encoding: 'utf8' })
  }
  const plain = tagAfter([], '')
  assert.notEqual(tagAfter(flags, ''), plain)
  assert.equal(tagAfter(flags, `require(${JSON.stringify(module)}).setV8Flags('usual')`), plain)
})
