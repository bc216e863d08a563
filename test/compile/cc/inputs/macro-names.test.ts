/** The names that the scan computes for `#include MACRO` contain the one that the preprocessor gives. */
import assert from 'node:assert/strict'
import { spawnSync } from 'node:child_process'
import { test } from 'node:test'
import { Directives } from '../../../../src/compile/cc/inputs/directives.ts'
import { expandHeaderNames } from '../../../../src/compile/cc/inputs/macro-names.ts'
import { lacks } from '../../../support/needs.ts'

const DEFINITIONS = `
#define QUOTE(x...) # x
#define STRING(x) QUOTE(x)
#define PASTE(a, b) a ## b
#define JOIN(a, b) PASTE(a,b)
#define THREE(a, b, c) a##b##c
#define ANGLED(x) <events/x.h>
#define APPLY(f, x) f(x)
#define ALIAS ANGLED
#define FIXED() "fixed.h"
#define SELF SELF/self
#define PING PONG
#define PONG PING
#define EMPTY
#define VERSION 2
#define NAME_2 second
#ifdef OTHER
#define SYSTEM irq
#define DIRECTORY ../../drivers
#else
#define SYSTEM sched
#endif
`
const LINES = [
  'QUOTE(SYSTEM.h)',
  'STRING( DIRECTORY/SYSTEM.h )',
  'STRING(JOIN(NAME_, VERSION).h)',
  'STRING(PASTE(NAME_, VERSION).h)',
  'STRING(THREE(SY, ST, EM).h)',
  'STRING(1.SYSTEM/x-SYSTEM.h)',
  'STRING(SELF/PING.h)',
  'STRING(EMPTY/ANGLED.h)',
  'ALIAS (SYSTEM)',
  'APPLY(ALIAS, JOIN(SYSTEM, JOIN(_v, VERSION)))',
  'EMPTY FIXED()',
]
const namesOf = (line: string) => expandHeaderNames(line, [new Directives(DEFINITIONS)])

test('cc macro names: each definition of a macro gives a name, and so does its absence', () => {
  assert.deepEqual(namesOf('ANGLED(SYSTEM)'), [
    '<events/SYSTEM.h>',
    '<events/irq.h>',
    '<events/sched.h>',
  ])
})

for (const compiler of ['gcc', 'clang'] as const)
  test(
    `cc macro names: the scan finds the name that ${compiler} looks for${compiler === 'gcc' ? '' : ' @tools'}`,
    { skip: lacks(compiler) },
    () => {
      for (const line of LINES)
        for (const option of ['-DOTHER', '-UOTHER']) {
          const input = `${DEFINITIONS}#include ${line}\n`
          const { stdout } = spawnSync(
            compiler,
            [option, '-nostdinc', '-I.', '-M', '-MG', '-xc', '-'],
            {
              input,
              encoding: 'utf8',
            },
          )
          const wanted = stdout.trim().split(/\s/).at(-1)
          const names = namesOf(line)
          assert(
            names?.some((name) => name.slice(1, -1) === wanted),
            `${line} is ${wanted}, not ${names?.join()}`,
          )
        }
    },
  )
