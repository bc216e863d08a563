/**
 * `npm run bench -- [--long | --smallest] [subject...]`: runs the subjects by name, or all. Prints a table for each and,
 * last, one JSON object per subject; the same is in bench/results/SUBJECT.json. With `--long` a subject
 * that knows more seeds or larger sizes takes them, and its results go to SUBJECT.long.json.
 * With `BENCH_CASES`, the figures of the other cases stay in that file. `--smallest` only checks that subjects work.
 */
import { messageOf } from '../src/base/errors.ts'
import { interruptSignal } from '../scripts/cluster.ts'
import { circumstances, printTable, withEarlier, writeResults } from './report.ts'
import { CASES, IS_SMALLEST, type Subject } from './subject.ts'
import { SUBJECT_FILES } from './subjects.ts'

async function loadSubject(name: string): Promise<Subject> {
  const module: { subject: Subject } = await import(`./${SUBJECT_FILES.get(name)}`)
  return module.subject
}

async function main(): Promise<number> {
  const known = [...SUBJECT_FILES.keys()]
  const scale = process.argv.includes('--long') ? 'long' : 'quick'
  const asked = process.argv
    .slice(2)
    .filter((argument) => !['--long', '--smallest'].includes(argument))
  const unknown = asked.filter((name) => !known.includes(name))
  if (unknown.length > 0) {
    console.error(`there is no subject ${unknown.join(', ')}; there are ${known.join(', ')}`)
    return 2
  }
  const signal = interruptSignal()
  const measured = circumstances()
  const lines: string[] = []
  let failedCount = 0
  for (const name of asked.length > 0 ? asked : known) {
    if (signal.aborted) break
    try {
      const subject = await loadSubject(name)
      const log = (line: string): void => console.error(`${name}: ${line}`)
      if (IS_SMALLEST && subject.whyNotSmall !== undefined) {
        log(`only loaded, since ${subject.whyNotSmall}`)
        continue
      }
      const figures = await subject.run({ signal, log, scale })
      if (Object.keys(figures).length === 0) throw new Error(`no case matches "${CASES}"`)
      printTable(name, figures)
      if (IS_SMALLEST) continue
      const file = scale === 'long' ? `${name}.long` : name
      const all = CASES === '' ? { figures } : withEarlier(file, figures)
      lines.push(writeResults(file, { subject: name, ...measured, ...all }))
    } catch (error) {
      console.error(`${name}: ${messageOf(error)}`)
      failedCount++
    }
  }
  for (const line of lines) console.log(line)
  return signal.aborted ? 130 : failedCount > 0 ? 1 : 0
}

process.exitCode = await main()
