/** Background tasks for a component under test. */
import { pino } from 'pino'
import { BackgroundTasks } from '../../src/base/background-tasks.ts'
import type { Clock } from '../../src/base/clock.ts'

/** The backoff has no jitter: each delay is its maximum. */
export const tasksOn = (clock: Clock, log = pino({ level: 'silent' })): BackgroundTasks =>
  new BackgroundTasks({ clock, log, random: { bytes: (count) => new Uint8Array(count).fill(255) } })
