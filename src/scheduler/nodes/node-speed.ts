/**
 * Tracks node speeds: each node's own benchmark, corrected by actual against expected job durations. Not persisted;
 * nodes report their speed on every connection.
 */
import type { Estimate } from '../state/run-summary.ts'
import { clampSpeed } from '../state/run-statistics.ts'
import type { NodeEntry } from '../state/node-entry.ts'

/** The short benchmarks of equal machines differ by up to this factor, as a core's other thread works or rests. */
export const SPEED_NOISE = 1.75
/** Weight of one job's duration in a node's speed estimate, if that job's durations never vary. */
const WEIGHT = 0.2
/** How strongly the variance of a job's durations lowers an observation's weight. */
const SPREAD_WEIGHT = 16
/** Standard deviations from the median to the 90th percentile. */
const P90_DEVIATIONS = 1.2816
/** Maximum change of log speed per observation. */
const STEP_MAX = Math.log(1.2)
/** Maximum factor between a node's corrected speed and its own benchmark. */
const CORRECTION_MAX = 4
/** Decay of a node's speed correction at each finished job, so that all speeds cannot drift together. */
const RETAINED = 0.98
/** Minimum number of samples before a job's estimate is used to correct speeds. */
const SAMPLES_MIN = 3
/** Number of samples at which a job's estimate gets full weight. */
const SAMPLES_TRUSTED = 16
/** Minimum speed correction; smaller ones are ignored as noise, so that identical machines keep equal speeds. */
const CHANCE = Math.log(1.25)
/** Minimum job duration for correcting a node's speed; start-up time dominates shorter runs. */
const DURATION_MS_MIN = 200

interface Known {
  told: number
  correction: number
}

export class NodeSpeeds {
  readonly #known = new WeakMap<NodeEntry, Known>()

  /** Records the speed that the node reported; the default is 1, the reference machine. */
  told(node: NodeEntry, speed: number | undefined): void {
    const known = this.#knownOf(node)
    known.told = clampSpeed(speed ?? 1)
    node.speed = speedOf(known)
  }

  /** Corrects the node's speed after a run that took `wallMs`. `expected` is the estimate at speed 1. */
  observed(node: NodeEntry, wallMs: number, expected: Estimate): void {
    if (expected.sampleCount < SAMPLES_MIN || wallMs < DURATION_MS_MIN) return
    const known = this.#knownOf(node)
    // Use logarithms, so that twice and half the median duration have equal weight.
    const surprise = Math.log(expected.durationMs / (known.told * known.correction) / wallMs)
    const step = Math.min(STEP_MAX, Math.max(-STEP_MAX, weightOf(expected) * surprise))
    const correction = known.correction ** RETAINED * Math.exp(step)
    known.correction = Math.min(CORRECTION_MAX, Math.max(1 / CORRECTION_MAX, correction))
    node.speed = speedOf(known)
  }

  #knownOf(node: NodeEntry): Known {
    const known = this.#known.getOrInsertComputed(node, () => ({ told: node.speed, correction: 1 }))
    return known
  }
}

function speedOf({ told, correction }: Known): number {
  return clampSpeed(Math.abs(Math.log(correction)) < CHANCE ? told : told * correction)
}

/** Returns an observation's weight, which is low if the job's durations vary widely or have few samples. */
function weightOf({ durationMs, durationP90Ms, sampleCount }: Estimate): number {
  const spread = Math.log(Math.max(1, durationP90Ms / Math.max(1, durationMs))) / P90_DEVIATIONS
  const trust = Math.min(1, sampleCount / SAMPLES_TRUSTED)
  return (trust * WEIGHT) / (1 + SPREAD_WEIGHT * spread ** 2)
}
