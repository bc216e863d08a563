/** A machine for commands of `mesh-node` that run in the process of the test. */
import assert from 'node:assert/strict'
import { join } from 'node:path'
import type { TestContext } from 'node:test'
import { pino } from 'pino'
import { systemClock, type Clock } from '../../src/base/clock.ts'
import { systemRandom } from '../../src/base/random.ts'
import { identityDirectory } from '../../src/node/process/identity.ts'
import { joinCommand } from '../../src/node/program/join/join-command.ts'
import type { ProcessServices } from '../../src/node/program/node-system.ts'
import { runNode } from '../../src/node/program/run-node.ts'
import { readMembership } from '../../src/node/trust/membership-file.ts'
import { temporaryDirectory } from '../store/support.ts'

/** Returns a fake machine without a running node, and helpers that run `mesh-node` commands on it. */
export function machine(
  t: TestContext,
  options: {
    readonly input?: string
    readonly clock?: Clock
    readonly data?: string
    readonly env?: ProcessServices['env']
  } = {},
) {
  const place = temporaryDirectory()
  t.after(() => place[Symbol.dispose]())
  const { data = join(place.path, 'data') } = options
  const printed: string[] = []
  const system: ProcessServices = {
    env: options.env ?? {},
    io: {
      cwd: place.path,
      hostname: 'arm-1',
      home: place.path,
      isRoot: false,
      isTty: false,
      readFile: () => undefined,
    },
    clock: options.clock ?? systemClock(),
    random: systemRandom(),
    pid: process.pid,
    out: (text) => void printed.push(text),
    err: (text) => void printed.push(text),
    readInput: async () => options.input ?? '',
    createLogger: async () => pino({ level: 'silent' }),
    loadDaemon: () => assert.fail('no daemon is to run'),
    onSignal: () => undefined,
    onCrash: () => undefined,
    exit: (code) => assert.fail(`ended with ${code}`),
  }
  const run = async (...argv: readonly string[]): Promise<string> => {
    printed.length = 0
    assert.equal(await runNode([...argv, '--data', data], system), 0, printed.join(''))
    return printed.join('')
  }
  return {
    directory: place.path,
    data,
    system,
    /** Runs `mesh-node join` and returns its output. */
    join: async (...argv: readonly string[]): Promise<string> => {
      printed.length = 0
      assert.equal(await joinCommand(['join', '--data', data, ...argv], system), 0)
      return printed.join('')
    },
    check: (...argv: readonly string[]): Promise<string> => run('config', 'check', ...argv),
    run,
    nameNow: async (): Promise<string | undefined> =>
      (await readMembership(identityDirectory(data)))?.mesh,
  }
}
