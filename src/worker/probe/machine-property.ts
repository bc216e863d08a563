/** Types for machine properties, each with the source of its value. */

type Source = 'probed' | 'declared' | 'default'

export interface MachineProperty<T> {
  readonly value: T
  readonly source: Source
  /** One line that names the value's origin, such as a /proc file, or the reason for it. */
  readonly how: string
}

/** The result of probing whether a feature works on this machine. */
export interface FeatureProbeResult {
  readonly ok: boolean
  /** How the feature was verified, or the exact error if it failed. */
  readonly why: string
}

export const probedProperty = <T>(value: T, how: string): MachineProperty<T> => ({
  value,
  source: 'probed',
  how,
})

/** Sanitizes and truncates untrusted text for one terminal line. */
export function oneLine(text: string, charsMax: number): string {
  return text
    .trim()
    .replaceAll(/\s*\n\s*/g, '; ')
    .replaceAll(/\p{Cc}/gu, ' ')
    .trim()
    .slice(0, charsMax)
    .toWellFormed()
}
