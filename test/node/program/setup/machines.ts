/** Machine fixtures for the setup tests. */
import type {
  SetupMachine,
  MachineMeasurements,
} from '../../../../src/node/program/setup/machine.ts'

export const GIB = 1024 ** 3

/** Returns a machine, by default a server with a dedicated disk. */
export function machine(more: Partial<SetupMachine> = {}): SetupMachine {
  return {
    cpus: 8,
    memoryBytes: 32 * GIB,
    disk: { directory: '/data', totalBytes: 500 * GIB, freeBytes: 400 * GIB, isOwn: true },
    walls: { method: 'helper', reasons: [] },
    ownerSigns: [],
    hasBattery: false,
    systems: ['x86_64-linux'],
    ...more,
  }
}

/** Returns measurements in which, by default, all CPUs are physical and idle. */
export function measured(
  cpus: number,
  more: Partial<MachineMeasurements> = {},
): MachineMeasurements {
  return {
    speed: 1,
    scaling: [
      { threads: 1, times: 1 },
      ...(cpus > 1 ? [{ threads: cpus, times: cpus * 0.9 }] : []),
    ],
    busyCpus: 0,
    disk: {
      writeBytesPerS: 1e9,
      readBytesPerS: 1e9,
      isReadCached: false,
      filesPerS: 5000,
      syncMs: 1,
    },
    starts: [{ isolation: 'host', ms: 8 }],
    ...more,
  }
}
