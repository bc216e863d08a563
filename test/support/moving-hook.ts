/**
 * Node loads this before a worker that runs from its sources (moving-worker.ts). That worker then has no CPU for a
 * compile that could move, and never finds that moving does not pay. The rest of lending is as users have it.
 */
import { BuildGain, LenderSpeed } from '../../src/worker/lending/lending-gain.ts'
import { LenderLink } from '../../src/worker/lending/lender-link.ts'
import { whyNotMovable } from '../../src/worker/lending/paused-compile.ts'
import type { BuildCompiler } from '../../src/worker/throttle/build-compilers.ts'
import { ThrottledBuild } from '../../src/worker/throttle/throttled-build.ts'

/** If no lender takes a compile within this time, the farm is busy, and the build keeps its compiles for as long. */
const WAIT_MS_MAX = 20_000
/** A test that has only a few compiles waits for its first lender, and takes no compile back for being late. */
const isPatient = process.env['MESH_TEST_PATIENT'] === '1'
let waitMsMax = isPatient ? 300_000 : WAIT_MS_MAX
const restsUntilMs = new WeakMap<ThrottledBuild, number>()

BuildGain.prototype.pays = (): boolean => true
LenderSpeed.prototype.late = (): void => undefined
LenderSpeed.prototype.returned = (): void => void (waitMsMax = WAIT_MS_MAX)
if (isPatient) LenderLink.prototype.takeBackLate = (): boolean => false

/** `awaySinceMs` exists once the worker has tried to move the compile. */
const mayStillMove = ({ process }: BuildCompiler): boolean =>
  whyNotMovable(process) === undefined && !('awaySinceMs' in process)

// oxlint-disable-next-line typescript/unbound-method -- Both are called with their object.
const { read, measure } = ThrottledBuild.prototype

ThrottledBuild.prototype.read = function (nowMs) {
  const build = read.call(this, nowMs)
  const [first] = this.tree.processes
  if (first === undefined || nowMs < (restsUntilMs.get(this) ?? 0)) return build
  if (build.compilers.some((it) => mayStillMove(it) && nowMs - it.process.foundAtMs > waitMsMax))
    restsUntilMs.set(this, nowMs + WAIT_MS_MAX)
  // It stands for a compiler that has all CPUs. Its process is a copy, so nothing real is paused or resumed for it.
  const holder = { process: { ...first }, sinceTicks: 0, cpus: 4096, memoryBytes: 0, mustRun: true }
  const compilers = build.compilers.map((it): BuildCompiler => {
    return { ...it, turn: undefined, mustRun: it.mustRun === true || !mayStillMove(it) }
  })
  compilers.sort((a, b) => Number(b.mustRun) - Number(a.mustRun))
  return { ...build, compilers: [holder, ...compilers] }
}

// A build that reports no compilers wants few CPUs, which leaves the others to the mirrors.
ThrottledBuild.prototype.measure = function (build, _, nowMs) {
  const plan = { runningCount: 0, turns: new Set<number>(), waitsFor: undefined }
  measure.call(this, { ...build, compilers: [] }, plan, nowMs)
}
