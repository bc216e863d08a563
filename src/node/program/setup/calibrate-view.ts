/** Formats the measurements and proposals of `mesh-node calibrate` for an 80-column terminal. */
import { formatSize } from '../../../base/units.ts'
import { JOB_KINDS, type JobKindName } from './job-kinds.ts'
import type { SetupMachine, MachineMeasurements } from './machine.ts'
import { isDerivationAdvice, type ProposedSetting } from './proposals/proposal.ts'
import { formatSpeedup } from './proposals/propose-worker.ts'
import type { MeasuredMachine } from './measure/take-measurements.ts'
import { wrapWords } from '../../../base/word-wrap.ts'

const LABEL_COLUMNS = 12

export function calibrationText(
  findings: MeasuredMachine,
  proposals: readonly ProposedSetting[],
  jobs: JobKindName,
): string {
  return `${[
    'This machine',
    ...machineSummaryLines(findings),
    '',
    'Proposed for its configuration',
    ...proposals.filter((proposal) => !isDerivationAdvice(proposal)).flatMap(proposalLines),
    ...needsLines(proposals, jobs),
    '',
    'Write it with: mesh-node init',
  ].join('\n')}\n`
}

export function machineSummaryLines({ machine, measured }: MeasuredMachine): string[] {
  return [
    ...line('CPUs', processorText(machine, measured)),
    ...line('memory', `${formatSize(machine.memoryBytes)}${bracket(machine.memoryLimit)}`),
    ...line('disk', diskText(machine, measured)),
    ...line('builds', startText(machine, measured)),
    ...line('systems', machine.systems.join(', ')),
    ...(machine.ownerSigns.length === 0 ? [] : line('workstation', machine.ownerSigns.join('; '))),
  ]
}

const line = (label: string, text: string): string[] => {
  const indent = ' '.repeat(LABEL_COLUMNS + 2)
  const [first = '', ...rest] = wrapWords(text, 79, { indent })
  return [`  ${label.padEnd(LABEL_COLUMNS)}${first.slice(indent.length)}`, ...rest]
}

const bracket = (text: string | undefined): string => (text === undefined ? '' : ` (${text})`)

function processorText(
  { cpus, cpuLimit }: SetupMachine,
  { speed, scaling, busyCpus }: MachineMeasurements,
): string {
  const curve = scaling
    .slice(1)
    .map(({ threads, times: work }) => `${threads} together do the work of ${formatSpeedup(work)}`)
  const busy = busyCpus >= 0.1 ? `others used ${formatSpeedup(busyCpus)} just now` : undefined
  return [
    `${cpus}${bracket(cpuLimit)}`,
    `one has ${speed.toFixed(2)} of the reference speed`,
    ...curve,
    ...(busy === undefined ? [] : [busy]),
  ].join('; ')
}

function diskText({ disk }: SetupMachine, { disk: speed }: MachineMeasurements): string {
  const rate = (bytes: number): string => `${formatSize(bytes)}/s`
  const cached = speed.isReadCached ? ' (out of the cache)' : ''
  return [
    `${formatSize(disk.freeBytes)} of ${formatSize(disk.totalBytes)} free at ${disk.directory}`,
    `write ${rate(speed.writeBytesPerS)}, read ${rate(speed.readBytesPerS)}${cached}`,
    `${Math.round(speed.filesPerS)} small files/s, a synced write takes ${speed.syncMs.toFixed(1)} ms`,
  ].join('; ')
}

function startText({ walls }: SetupMachine, { starts }: MachineMeasurements): string {
  const texts = starts.map(({ isolation, ms, error }) =>
    ms === undefined ? `${isolation} fails: ${error ?? ''}` : `${isolation} starts in ${ms} ms`,
  )
  const why = walls.method === 'none' ? [`no sandbox: ${walls.reasons.at(-1) ?? ''}`] : []
  return [...texts, ...why].join('; ')
}

function proposalLines({ setting, value, reason }: ProposedSetting): string[] {
  return [`  ${setting} = ${JSON.stringify(value)}`, ...wrapWords(reason, 79, { indent: '      ' })]
}

function needsLines(proposals: readonly ProposedSetting[], jobs: JobKindName): string[] {
  const needs = proposals.filter(isDerivationAdvice)
  if (needs.length === 0) return []
  const others = Object.keys(JOB_KINDS).filter((name) => name !== jobs)
  return [
    '',
    `For derivations like ${jobs}: ${JOB_KINDS[jobs].text} (others: --for ${others.join('|')})`,
    ...needs.flatMap(proposalLines),
  ]
}
