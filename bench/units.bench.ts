/**
 * What the mesh adds to a build that has the shape of a C project, beside the released version: each unit takes a tree
 * with its source and some of the headers and makes an object, and one link takes all objects. `cat` stands for the
 * compiler, whose own time would hide the rest.
 */
import { randomBytes } from 'node:crypto'
import { mkdir, writeFile } from 'node:fs/promises'
import { dirname, join } from 'node:path'
import { jobCosts } from './job-costs.ts'
import type { Subject } from './subject.ts'

const UNITS = 150
const HEADERS = 100
const HEADERS_PER_UNIT = 20
const FILE_BYTES = 8 * 1024

const text = (): string => randomBytes(FILE_BYTES / 2).toString('hex')

async function write(directory: string, round: number): Promise<string> {
  const top = join(directory, `round-${round}`)
  const put = async (path: string, content: string): Promise<void> => {
    await mkdir(dirname(join(top, path)), { recursive: true })
    await writeFile(join(top, path), content)
  }
  const headers = Array.from({ length: HEADERS }, text)
  const units = Array.from({ length: UNITS }, (_, at) => `unit${at}`)
  for (const [at, unit] of units.entries()) {
    await put(`${unit}/src/unit.c`, text())
    for (let count = 0; count < HEADERS_PER_UNIT; count++) {
      const header = (at + 3 * count) % HEADERS
      await put(`${unit}/include/part${header % 2}/${header}.h`, headers[header] ?? '')
    }
  }
  const running = (command: string, inputs: object): object => ({
    builder: '/bin/sh',
    args: ['-euc', command],
    inputs,
  })
  const compile = 'cat "$tree"/src/unit.c "$tree"/include/*/*.h > "$out"'
  const objects = units.map((unit) => [`${unit}.o`, { output: `${unit}.out` }])
  const derivation = {
    ...Object.fromEntries(units.map((unit) => [unit, running(compile, { tree: { path: unit } })])),
    link: running('cat *.o | cksum > "$out"', Object.fromEntries(objects)),
  }
  await put('graph.json', JSON.stringify({ mesh: 1, derivation }))
  return join(top, 'graph.json')
}

export const subject: Subject = {
  name: 'units',
  run: (context) => jobCosts({ jobCount: UNITS + 1, write }, context),
}
