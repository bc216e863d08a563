/** The command line of `.ci/release`. It exits with 1 if a step fails, and with 2 after a wrong argument. */
import { execFileSync } from 'node:child_process'
import { randomInt } from 'node:crypto'
import { existsSync, readFileSync } from 'node:fs'
import { resolve } from 'node:path'
import { ROOT } from '../runner/checkout.ts'
import { textOf, withHelpers } from '../runner/kinds.ts'
import { commandToInstall, needsNamedIn, PROGRAMS } from '../support/needs.ts'
import { FIRST_SEED, SEED_ENV } from '../support/sample.ts'
import { changedSteps } from './changed-scripts.ts'
import { Progress, runSteps, type Run } from './run-steps.ts'
import { STEPS, type Step } from './steps.ts'

const USAGE = `usage: .ci/release [STEP...]   runs these steps, or all, with a new seed or ${SEED_ENV}
       .ci/release --list      lists the steps
       .ci/release --continue  goes on with the whole run after its last step that passed, with its seed
       .ci/release --changed   runs the steps of benchmarks and packaging scripts that have changed`

function refuse(message: string): never {
  console.error(`${message}\n${USAGE}`)
  process.exit(2)
}

const stepNamed = (name: string): Step =>
  STEPS.find((step) => step.name === name) ?? refuse(`There is no step or option ${name}.`)

function setUpOf({ files, needs = [] }: Step): string | undefined {
  const named = files.flatMap(withHelpers).flatMap((file) => needsNamedIn(textOf(file)))
  return commandToInstall([...PROGRAMS, ...named, ...needs])
}

/** Git's directory outlasts `npm ci`. */
function progressFileOf(root: string): string {
  const args = ['rev-parse', '--git-path', 'mesh-release.json']
  return resolve(root, execFileSync('git', args, { cwd: root, encoding: 'utf8' }).trim())
}

async function main(args: readonly string[]): Promise<void> {
  const run: Run = { root: ROOT, seed: FIRST_SEED, setUpOf, say: console.log }
  const option = args.length === 1 ? args[0] : undefined
  if (option === '--help') return console.log(USAGE)
  if (option === '--list') {
    for (const { name, about } of STEPS) console.log(`${name.padEnd(13)}${about}`)
    return
  }
  if (option === '--changed') {
    const steps = changedSteps(ROOT, STEPS)
    if (steps.length === 0) return console.log('No benchmark or packaging script has changed.')
    if (await runSteps(steps, run))
      console.log('Commit .ci/passed.json, or CI repeats these steps.')
    else process.exitCode = 1
    return
  }
  const seed = SEED_ENV in process.env ? FIRST_SEED : randomInt(1, 2 ** 30)
  // Chosen steps leave the progress of the whole run as it is.
  if (args.length > 0 && option !== '--continue') {
    if (!(await runSteps(args.map(stepNamed), { ...run, seed }))) process.exitCode = 1
    return
  }
  const progressFile = progressFileOf(ROOT)
  if (args.length > 0 && !existsSync(progressFile))
    refuse('No whole run has begun in this checkout.')
  const progress =
    args.length > 0
      ? Progress.parse(JSON.parse(readFileSync(progressFile, 'utf8')))
      : { seed, left: STEPS.map(({ name }) => name) }
  if (await runSteps(progress.left.map(stepNamed), { ...run, seed: progress.seed, progressFile }))
    console.log('==> all steps have passed')
  else {
    console.log('To repeat that step and go on: .ci/release --continue')
    process.exitCode = 1
  }
}

await main(process.argv.slice(2))
