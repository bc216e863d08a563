/** Runs the measurements with progress output: one updating line on a terminal, otherwise a line per step. */
import type { SetupProcessServices } from './setup-system.ts'
import { takeMeasurements, type MeasuredMachine } from './measure/take-measurements.ts'

const CLEAR_LINE = '\r\u001b[K'

export async function measureWithProgress(
  { clock, io, err }: Pick<SetupProcessServices, 'clock' | 'io' | 'err'>,
  options: {
    readonly directory: string
    readonly machineRoot: string
    readonly signal: AbortSignal
  },
): Promise<MeasuredMachine> {
  const [before, after] = io.isTty ? [CLEAR_LINE, ''] : ['', '\n']
  try {
    return await takeMeasurements(
      { clock },
      {
        ...options,
        home: io.home,
        onStep: (step) => err(`${before}measuring this machine: ${step} …${after}`),
      },
    )
  } finally {
    if (io.isTty) err(CLEAR_LINE)
  }
}
