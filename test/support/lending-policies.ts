/** Policies of lending that move each compile that can move, so that no race for a CPU decides a test. */
import { readShortFile } from '../../src/proc/process-stat.ts'
import {
  WHILE_IT_PAYS,
  type BuildJudge,
  type LenderJudge,
  type LendingPolicy,
} from '../../src/worker/lending/lending-policy.ts'
import type { BuildProcess } from '../../src/worker/throttle/process-table.ts'

/** Gives node-main.ts a key of `POLICIES`. */
export const POLICY_ENV = 'TEST_LENDING_POLICY'
/** If no lender takes a compile within this time, the farm is busy, and the build keeps its compiles for as long. */
const WAIT_MS_MAX = 20_000

const NEVER_SLOW: LenderJudge = { isTooSlow: false, review() {}, returned() {}, late() {} }
const ALWAYS_PAYS: BuildJudge = { pays: () => true, moved() {}, failed() {} }

/** A process has no command line while the kernel loads its program, so it could not move. */
const isLoaded = ({ stat }: BuildProcess): boolean =>
  readShortFile(`/proc/${stat.pid}/cmdline`) !== ''

/** Each compile for which `awaitsLender` holds waits until a lender takes it, and no lender is ever late. */
export const patientPolicy = (
  awaitsLender: NonNullable<BuildJudge['awaitsLender']> = isLoaded,
): LendingPolicy => ({
  delayMsMax: Infinity,
  judgeBuild: () => ({ ...ALWAYS_PAYS, awaitsLender }),
  judgeLender: () => NEVER_SLOW,
})

function impatientJudge(): BuildJudge {
  let restsUntilMs = 0
  return {
    ...ALWAYS_PAYS,
    awaitsLender(compiler, nowMs) {
      const { foundAtMs } = compiler
      if (foundAtMs >= restsUntilMs && nowMs - foundAtMs > WAIT_MS_MAX)
        restsUntilMs = nowMs + WAIT_MS_MAX
      return foundAtMs >= restsUntilMs && isLoaded(compiler)
    },
  }
}

export const POLICIES = {
  patient: patientPolicy(),
  /** For workers that may all be busy, or be killed. */
  impatient: { ...WHILE_IT_PAYS, judgeBuild: impatientJudge, judgeLender: () => NEVER_SLOW },
} satisfies Record<string, LendingPolicy>
