/** The interactive part of `mesh-node init`: asks the questions, previews the file and asks for confirmation. */
import type { ConfigIo } from '../../../config/config-io.ts'
import { machineSummaryLines } from '../calibrate-view.ts'
import { inspectDisk } from '../measure/inspect-machine.ts'
import type { Terminal } from '../terminal.ts'
import type { ConfigTarget } from './config-target.ts'
import type { ConfigDraft } from './draft.ts'
import { askWizardQuestions } from './ask-wizard-questions.ts'
import { indented } from './settings-toml.ts'

export type WizardOutcome =
  | { readonly kind: 'write'; readonly draft: ConfigDraft; readonly isWithUnit: boolean }
  | { readonly kind: 'declined' }
  /** Interrupted by ^C, ^D or a signal. */
  | { readonly kind: 'ended' }

const CONFIRMATIONS = ['yes', 'no', 'boot'] as const
type Confirmation = (typeof CONFIRMATIONS)[number]

export async function runWizard(
  { terminal, io }: { readonly terminal: Terminal; readonly io: ConfigIo },
  first: ConfigDraft,
  options: {
    readonly place: ConfigTarget
    readonly isKindSet: boolean
    /** Renders the draft as TOML. Throws if the daemon would reject it. */
    readonly tomlOf: (draft: ConfigDraft) => string
  },
): Promise<WizardOutcome> {
  terminal.show(`${['This machine', ...machineSummaryLines(first.findings)].join('\n')}\n`)
  terminal.show('\nReturn takes what is in brackets; ^C ends, with nothing written.\n')
  const draft = await askWizardQuestions(
    { terminal, io, lookAtDisk: (directory) => inspectDisk(directory, io) },
    first,
    {
      places: { cwd: io.cwd, home: io.home, data: first.findings.machine.disk.directory },
      isKindSet: options.isKindSet,
    },
  )
  if (draft === undefined) return { kind: 'ended' }
  terminal.show(`\n${options.place.path} will be:\n\n${indented(options.tomlOf(draft))}\n\n`)
  const answer = await confirm(terminal, options.place)
  if (answer === undefined) return { kind: 'ended' }
  if (answer === 'no') return { kind: 'declined' }
  return { kind: 'write', draft, isWithUnit: answer === 'boot' }
}

async function confirm(
  terminal: Terminal,
  { path, isTaken }: ConfigTarget,
): Promise<Confirmation | undefined> {
  const proposed = isTaken ? 'no' : 'yes'
  const question = isTaken ? `There is a ${path} already. Replace it?` : 'Write it?'
  terminal.show(`${question}\n  yes, no, or boot: yes, and print the unit that starts it at boot\n`)
  for (;;) {
    const answer = await terminal.ask(`  [${proposed}] `)
    if (answer === undefined) return undefined
    const word = answer === '' ? proposed : answer.toLowerCase()
    const found = CONFIRMATIONS.find((name) => name === word || name[0] === word)
    if (found !== undefined) return found
    terminal.show(`  ! ${JSON.stringify(answer)} is none of ${CONFIRMATIONS.join(', ')}\n`)
  }
}
