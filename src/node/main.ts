/** Entry point of `mesh-node`. */
import { systemClock } from '../base/clock.ts'
import { runMain } from './run-main.ts'

runMain({ clock: systemClock(), loadDaemon: () => import('./daemon.ts') })
