/** mesh reads generated command lines as make does. `MESH_TEST_SEED` and `ROUNDS` choose other ones. */
import assert from 'node:assert/strict'
import { execFileSync, spawnSync } from 'node:child_process'
import { mkdirSync, realpathSync } from 'node:fs'
import { dirname, join, resolve } from 'node:path'
import { test } from 'node:test'
import * as fc from 'fast-check'
import { withFilledJobs } from '../../../src/compile/build/job-count.ts'
import { makeJobsOf, parseMakeArguments } from '../../../src/compile/tools/make-command.ts'
import { succeeds } from '../../e2e/compiles.ts'
import { directoryWith } from '../../support/directory-with.ts'
import { lacks, NEWER_TOOLS } from '../../support/needs.ts'
import { openPlace } from '../local-place.ts'
import { FIRST_SEED, sampleOf } from '../../support/sample.ts'

const SEED = FIRST_SEED + 1
const ROUNDS = Number(process.env['ROUNDS'] ?? sampleOf(300))
/** Any goal or missing makefile is made by a recipe that prints the job count. */
const PROBE = `$(info directory=$(CURDIR))
%:: ; +@:$(info jobs=$(filter -j%,$(subst \\ ,_,$(MFLAGS))))
.DEFAULT_GOAL := all
`
const OPERANDS = [
  ...['clean', 'all', 'obj', 'a.o', '3', '2x', '-', '--', 'a:b=c'],
  ...['V=1', 'LIBS=-lm -ljpeg', 'CFLAGS+=-O2 -Iobj', 'A := -j4', 'B?=', 'C::=d', '$(a:b=c)D=e'],
]
/** The values for each placeholder in the help of make. */
const VALUES: Readonly<Record<string, readonly string[]>> = {
  DIRECTORY: ['demo', 'obj', '-Cobj'],
  FILE: ['obj.j', '-Cobj.mk'],
  STRING: ['j=o', '#obj'],
  N: ['2', '13'],
  TYPE: ['none', 'line'],
  FLAGS: ['j'],
  STYLE: ['pipe'],
}

/** Generates each spelling of each option that this make lists. */
function argumentsFor(make: string): fc.Arbitrary<string[]> {
  const help = execFileSync(make, ['--help'], {
    encoding: 'utf8',
    env: { PATH: process.env['PATH'] },
  })
  const listed = Array.from(
    help.matchAll(/(?<=^ {2}|, )(-[a-zA-Z]|--[a-z-]+)(?:[ =]?\[?=?([A-Z]+)\b)?/gm),
    ([, name = '', placeholder = '']) => ({ name, values: VALUES[placeholder] ?? [] }),
  ).filter(({ name }) => !/^-(?:[dhv]|-help|-version)$/.test(name))
  assert(listed.length > 50)
  const spellings = listed.map(({ name, values }) => {
    const isLong = name.startsWith('--')
    const forms = isLong ? [name, name.slice(0, -1), name.slice(0, 5)] : [name, `-sk${name[1]}`]
    return forms.flatMap((form) => [
      [form],
      ...values.flatMap((value) => [[form, value], [`${form}${isLong ? '=' : ''}${value}`]]),
    ])
  })
  const part = fc.oneof(
    fc.constantFrom(...spellings.flat()),
    fc.constantFrom(...OPERANDS.map((word) => [word])),
  )
  return fc.array(part, { minLength: 2, maxLength: 7 }).map((parts) => parts.flat())
}

for (const [make, title, skip] of [
  ['make', 'the make of this machine', lacks('make')],
  [join(NEWER_TOOLS, 'bin/make'), 'make 4.4 @tools', lacks('a newer make and ninja')],
] as const)
  test(`make: directory and job count (seed ${SEED}) are those of ${title}`, { skip }, async () => {
    const cwd = realpathSync(directoryWith({ 'probe.mk': PROBE }))
    using opened = openPlace()
    const line = `PATH=${resolve('/', dirname(make))}:$PATH mesh with -- sh -c 'command -v make'`
    const found = await succeeds(opened.place, line)
    const launcher = found.stdout.trim()
    assert.match(launcher, /launchers/)
    const flags = fc.constantFrom(
      '',
      '',
      '',
      'kj5',
      'kj',
      '-Iobj',
      's -- V=-j7',
      '--jobs 6',
      'V=a\\ -j7',
    )
    const cases = await fc.sample(fc.noBias(fc.tuple(argumentsFor(make), flags)), {
      seed: SEED,
      numRuns: ROUNDS,
    })
    let acceptedCount = 0
    for (const [at, [words, MAKEFLAGS]] of cases.entries()) {
      const { directories } = parseMakeArguments(words)
      // make 4.4 drops a repeated -C.
      if (new Set(directories).size < directories.length) continue
      mkdirSync(resolve(cwd, ...directories), { recursive: true })
      const own = makeJobsOf(words, { MAKEFLAGS })
      const given = {
        words: [make, '-B', ...words],
        env: { PATH: process.env['PATH'], MAKEFLAGS, MAKEFILES: `${cwd}/probe.mk` },
      }
      // The launcher and Node take turns at giving the count.
      const {
        env,
        words: [program = '', ...rest],
      } =
        at % 2 === 0
          ? withFilledJobs(given, 9, { cwd })
          : { words: given.words.with(0, launcher), env: { ...given.env, MESH_MAKE_JOBS: '9' } }
      const { stdout, stderr } = spawnSync(program, rest, {
        cwd,
        env,
        encoding: 'utf8',
      })
      if (
        /^Usage:|unknown (?:output-sync|debug|jobserver)|missing separator|Is a directory|invalid shuffle/m.test(
          stderr,
        )
      )
        continue
      acceptedCount += 1
      const printed = (name: string) => new RegExp(`^${name}=(.*)`, 'm').exec(stdout)?.[1]
      assert.deepEqual(
        ['directory', 'jobs'].map(printed),
        [resolve(cwd, ...directories), own === undefined ? '' : `-j${own === Infinity ? 9 : own}`],
        `${JSON.stringify([MAKEFLAGS, words])}\n${stderr}`,
      )
    }
    assert(acceptedCount > ROUNDS / 2, `make took only ${acceptedCount} command lines`)
  })
