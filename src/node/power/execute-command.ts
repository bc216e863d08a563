/** Executes a power command on one machine: checks the current state, retries, and verifies the result. */
import { sleep, type Clock } from '../../base/clock.ts'
import { MeshError } from '../../base/errors.ts'
import { randomFraction, type Random } from '../../base/random.ts'
import type { PowerTask } from '../../wire/machines/machines.ts'
import { BusyError, type PowerDriver } from './driver.ts'

const TRIES_MAX = 5
/** Cap on the retry delay that a controller requests, so that all attempts fit into the command's timeout. */
const RETRY_AFTER_MS_MAX = 60_000
/** How long a machine may take to show its new state. */
const SWITCH_MS = 30_000
/** Time allowed for a graceful shutdown before the power is cut. */
export const GRACEFUL_SHUTDOWN_MS = 90_000
const LOOK_MS = 1_000

export interface PowerCommandDeps {
  readonly clock: Clock
  readonly random: Random
  readonly signal: AbortSignal
}

export interface PowerCommandResult {
  /** The resulting power state; null if unknown. */
  readonly isOn: boolean | null
  readonly note: string
}

interface Order extends Pick<PowerTask, 'isForced' | 'isAgain'> {
  readonly action: Exclude<PowerTask['action'], 'provision' | 'boot'>
}

/** Executes the command with retries. Throws the error of the last attempt. */
export async function executePowerCommand(
  driver: PowerDriver,
  order: Order,
  deps: PowerCommandDeps,
): Promise<PowerCommandResult> {
  const { action, isAgain } = order
  // Powering on twice is harmless, but do not repeat other interrupted commands whose effect cannot be checked.
  if (isAgain && (action === 'interrupt' || (action === 'off' && !driver.hasStatus)))
    throw new MeshError(
      'MESH0606',
      `nobody knows whether "${action}" was done: the node beside the machine ended meanwhile`,
    )
  return await retried(() => tryOnce(driver, order, deps), deps)
}

async function retried<T>(
  work: () => Promise<T>,
  { clock, random, signal }: PowerCommandDeps,
): Promise<T> {
  for (let tries = 1; ; tries += 1) {
    try {
      return await work()
    } catch (error) {
      if (tries === TRIES_MAX || signal.aborted || isFinal(error)) throw error
      // Add jitter, since the controllers of a whole rack may be retried at once.
      const pauseS = tries + randomFraction(random) * (2 ** tries - tries)
      const askedMs = error instanceof BusyError ? Math.min(error.afterMs, RETRY_AFTER_MS_MAX) : 0
      await sleep(clock, Math.max(1000 * pauseS, askedMs), signal)
    }
  }
}

async function tryOnce(
  driver: PowerDriver,
  { action, isForced }: Order,
  deps: PowerCommandDeps,
): Promise<PowerCommandResult> {
  if (action === 'status' && !driver.hasStatus)
    throw new MeshError('MESH0604', 'nothing there tells whether the machine is on')
  const before = await driver.isOn()
  if (action === 'status') {
    if (before !== undefined) return { isOn: before, note: before ? 'on' : 'off' }
    throw new MeshError('MESH0606', 'the controller does not say whether the machine is on')
  }
  if (action === 'interrupt') {
    await send(driver, action)
    return { isOn: before ?? null, note: '' }
  }
  const isMeantOn = action === 'on'
  if (before === isMeantOn) return { isOn: before, note: `it was ${action} already` }
  let note = ''
  if (!isMeantOn && !isForced && before === true && driver.verbs.includes('shutdown')) {
    await driver.send('shutdown')
    if (await isSeen(driver, false, GRACEFUL_SHUTDOWN_MS, deps))
      return { isOn: false, note: 'shut down' }
    note = `its system did not shut down in ${GRACEFUL_SHUTDOWN_MS / 1000} s`
  }
  await send(driver, action)
  if (!driver.hasStatus) return { isOn: isMeantOn ? null : false, note }
  if (await isSeen(driver, isMeantOn, SWITCH_MS, deps)) return { isOn: isMeantOn, note }
  throw new MeshError('MESH0606', `it is not ${action} ${SWITCH_MS / 1000} s after the command`)
}

/** Power-cycles the machine into a network boot, without a graceful shutdown. */
export async function bootFromNetwork(driver: PowerDriver, deps: PowerCommandDeps): Promise<void> {
  if (driver.verbs.includes('network')) await retried(() => driver.send('network'), deps)
  const how = { isForced: true, isAgain: false }
  // If the driver cannot power off, assume that the machine is off or was restarted manually.
  if (driver.verbs.includes('off'))
    await executePowerCommand(driver, { action: 'off', ...how }, deps)
  await executePowerCommand(driver, { action: 'on', ...how }, deps)
}

async function send(driver: PowerDriver, verb: 'on' | 'off' | 'interrupt'): Promise<void> {
  if (!driver.verbs.includes(verb))
    throw new MeshError(
      'MESH0604',
      `that way the machine can only be switched ${driver.verbs.join(', ')}`,
    )
  await driver.send(verb)
}

async function isSeen(
  driver: PowerDriver,
  isMeantOn: boolean,
  limitMs: number,
  { clock, signal }: PowerCommandDeps,
): Promise<boolean> {
  const endMs = clock.nowMs() + limitMs
  for (;;) {
    if ((await driver.isOn()) === isMeantOn) return true
    if (clock.nowMs() >= endMs) return false
    await sleep(clock, LOOK_MS, signal)
  }
}

const isFinal = (error: unknown): boolean => error instanceof MeshError && error.code !== 'MESH0606'
