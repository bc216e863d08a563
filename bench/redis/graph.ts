/**
 * A graph of Redis with one derivation per object, archive and program, from the output of `make -n`. REDIS is the
 * source directory, and MAKE_ARGUMENTS holds the arguments for `make`.
 */
import { execFile } from 'node:child_process'
import { dirname, join, relative, resolve } from 'node:path'
import { promisify } from 'node:util'
import { compilerInputs, defineGraph } from '@buildmesh/mesh/api'

const TOP = resolve(process.env['REDIS'] ?? 'redis')

/** A build step. Paths are relative to the source directory. */
interface Step {
  readonly directory: string
  /** The command without its output argument. */
  readonly command: string
  readonly output: string
  readonly isUnit: boolean
}

async function shell(command: string, directory: string): Promise<string> {
  const options = { cwd: join(TOP, directory), maxBuffer: 2 ** 28 }
  return (await promisify(execFile)('/bin/sh', ['-c', command], options)).stdout
}

function stepOf(line: string, directory: string): Step | undefined {
  if (!/^(?:cc|ar) /.test(line) || line.includes(' -MM ')) return undefined
  const isUnit = / -c\b/.test(line)
  const named = /(?:-o|^ar \S+) (\S+)/.exec(line)?.[1]
  const output = named ?? /([\w-]+)\.c\s*$/.exec(line)?.[1]?.concat('.o')
  if (output === undefined) return undefined
  const command = line.replace(/ -o \S+| -MMD\b/g, '').replace(/^(ar \S+) \S+/, '$1 "$out"')
  return { directory, command, output: join(directory, output), isUnit }
}

async function readSteps(): Promise<Step[]> {
  const directories = ['.']
  const steps = new Map<string, Step>()
  // Without that file even `make -n` runs `cc -MM` over all sources.
  const said = await shell('touch src/Makefile.dep; eval make -n V=1 "$MAKE_ARGUMENTS"', '.')
  for (const line of said.split('\n')) {
    const entered = /Entering directory '(.*)'/.exec(line)?.[1]
    if (entered !== undefined) directories.push(relative(TOP, entered))
    if (line.includes('Leaving directory')) directories.pop()
    const step = stepOf(line, directories.at(-1) ?? '.')
    if (step !== undefined) steps.set(step.output, step)
  }
  return [...steps.values()]
}

/** Splits a command into words. No argument in this Makefile contains a space. */
const wordsOf = (command: string): string[] =>
  command.split(/\s+/).map((word) => word.replaceAll(/['\\]/g, ''))

const nameOf = (output: string): string => output.replaceAll('/', '_')

export default defineGraph(async (graph) => {
  const inputsOf = compilerInputs(TOP)
  for (const { directory, command, output, isUnit } of await readSteps()) {
    const writing = command.startsWith('ar ') ? command : `${command} -o "$out"`
    const parts = [...new Set(command.match(/\S+\.[oa](?=\s|$)/g))].map((part) =>
      join(directory, part),
    )
    const script = isUnit
      ? [`cd "$tree"/${directory}`, writing]
      : [
          `mkdir -p ${[directory, ...new Set(parts.map(dirname))].join(' ')}`,
          ...parts.map((part, index) => `ln -s "$part${index}" ${part}`),
          `cd ${directory}`,
          writing,
        ]
    graph.derivation(nameOf(output), {
      builder: '/bin/sh',
      args: ['-euc', script.join('\n')],
      inputs: isUnit
        ? { tree: inputsOf(wordsOf(command), directory) }
        : Object.fromEntries(
            parts.map((part, index) => [`part${index}`, { output: `${nameOf(part)}.out` }]),
          ),
    })
  }
})
