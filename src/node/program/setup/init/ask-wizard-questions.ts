/** Asks the wizard's questions in turn. An invalid answer is explained and asked again; Enter accepts the proposal. */
import type { ConfigIo } from '../../../config/config-io.ts'
import { settingsToWrite, resolveConfigText, type ConfigDraft } from './draft.ts'
import type { Disk } from '../machine.ts'
import { questions, type WizardDirectories, type Question } from './questions.ts'
import { settingsToml } from './settings-toml.ts'
import type { Terminal } from '../terminal.ts'
import { wrapWords } from '../../../../base/word-wrap.ts'

interface InterviewDeps {
  readonly terminal: Terminal
  readonly io: ConfigIo
  readonly lookAtDisk: (directory: string) => Promise<Disk>
}

/** Returns the completed draft, or undefined if the user cancelled. */
export async function askWizardQuestions(
  deps: InterviewDeps,
  first: ConfigDraft,
  options: { readonly places: WizardDirectories; readonly isKindSet: boolean },
): Promise<ConfigDraft | undefined> {
  const all = questions(options)
  let draft = first
  let number = 0
  for (const make of all) {
    const question = make(draft, options.places)
    if (question === undefined) continue
    number += 1
    deps.terminal.show(`\n${titleText(question, number)}`)
    const next = await answered(deps, draft, question)
    if (next === undefined) return undefined
    draft = await withDisk(deps, next)
  }
  return draft
}

async function answered(
  { terminal, io }: InterviewDeps,
  draft: ConfigDraft,
  question: Question,
): Promise<ConfigDraft | undefined> {
  for (;;) {
    const answer = await terminal.ask(`  [${question.proposed}] `)
    if (answer === undefined) return undefined
    if (answer === '') return draft
    const taken = question.take(answer)
    const problem = 'problem' in taken ? taken.problem : problemOf(taken, io)
    if (problem === undefined && !('problem' in taken)) return taken
    terminal.show(`${wrapWords(`! ${problem}`, 79, { indent: '  ' }).join('\n')}\n`)
  }
}

/** Validates the draft and returns the first error message, if any. */
function problemOf(draft: ConfigDraft, io: ConfigIo): string | undefined {
  const { problems } = resolveConfigText(settingsToml(settingsToWrite(draft), ''), '/mesh.toml', io)
  // Strip the setting name and the file excerpt, since the user has not seen a file yet.
  return problems[0]?.message.split('\n')[0]?.replace(/^[a-z0-9.-]+: /, '')
}

/** Refreshes the draft's disk information if the data directory has changed. */
async function withDisk({ lookAtDisk }: InterviewDeps, draft: ConfigDraft): Promise<ConfigDraft> {
  const data = draft.said.get('node.data')?.value
  const { machine } = draft.findings
  if (typeof data !== 'string' || data === machine.disk.directory) return draft
  const disk = await lookAtDisk(data)
  return { ...draft, findings: { ...draft.findings, machine: { ...machine, disk } } }
}

function titleText({ title, choices, reason }: Question, number: number): string {
  return [
    `${number}. ${title}`,
    ...choices.map((choice) => `     ${choice}`),
    ...wrapWords(`proposed: ${reason}`, 79, { indent: '  ' }),
    '',
  ].join('\n')
}
