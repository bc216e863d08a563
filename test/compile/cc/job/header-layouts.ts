/** Generates projects whose headers are reached through links, system directories and sysroots. */
import assert from 'node:assert/strict'
import { mkdirSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import * as fc from 'fast-check'

const SEARCHES = ['-isystem', 'C_INCLUDE_PATH', '--sysroot', '-idirafter', '-I', '-iquote'] as const
const SPELLINGS = ['absolute', 'relative', 'through ..', 'through a link'] as const
const PLACES = ['file', 'linked file', 'linked directory', 'chain', 'through ..'] as const
const USES = ['include', 'has_include', 'computed', 'with a neighbour', 'include_next'] as const

const oneOf = <T>(values: readonly T[]) => fc.constantFrom(...values)
const Layout = fc.record({
  directories: fc.uniqueArray(fc.record({ search: oneOf(SEARCHES), spelling: oneOf(SPELLINGS) }), {
    minLength: 2,
    maxLength: 3,
    selector: ({ search }) => search,
  }),
  headers: fc.array(fc.record({ at: fc.nat(5), place: oneOf(PLACES), use: oneOf(USES) }), {
    minLength: 3,
    maxLength: 4,
  }),
  hasPrefix: fc.integer({ min: 0, max: 3 }).map((value) => value === 0),
})

/** Writes the project of a seed into `top`, and returns the compiler's arguments and variables. */
export async function writeLayout(top: string, seed: number) {
  const [layout] = await fc.sample(fc.noBias(Layout), { seed, numRuns: 1 })
  const { directories, headers, hasPrefix } = layout ?? assert.fail()
  const parentOf = (path: string) => mkdirSync(dirname(join(top, path)), { recursive: true })
  const write = (path: string, text: string) => {
    parentOf(path)
    writeFileSync(join(top, path), text)
  }
  const link = (path: string, target: string) => {
    parentOf(path)
    symlinkSync(relative(dirname(path), target), join(top, path))
  }
  // gcc fails at an `include_next` in the last directory.
  write('last/.keep', '')
  const words = ['-MD', '-c', 'm.c', ...(hasPrefix ? ['-B', `${top}/programs/`] : [])]
  const env: Record<string, string> = {}
  // gcc opens a system header by its real path only if that is shorter, so targets have short names.
  const homes = directories.map(({ search, spelling }, at) => {
    const real = `searched-directory-${at}`
    const home = search === '--sysroot' ? `${real}/usr/include` : real
    write(`${home}/.keep`, '')
    write(`bin${at}/.keep`, '')
    link(`link-to-${real}`, real)
    const path = {
      absolute: `${top}/${real}`,
      relative: real,
      'through ..': `${top}/bin${at}/../${real}`,
      'through a link': `${top}/link-to-${real}`,
    }[spelling]
    if (search === 'C_INCLUDE_PATH') env[search] = path
    else words.push(search, path)
    return home
  })
  const lines = headers.map(({ at, place, use }, n) => {
    const home = homes[at % homes.length] ?? ''
    const name = {
      file: `h${n}.h`,
      'linked file': `h${n}.h`,
      'linked directory': `board${n}/h${n}.h`,
      chain: `board${n}/h${n}.h`,
      'through ..': `board${n}/../h${n}.h`,
    }[place]
    const real = place === 'file' ? `${home}/${name}` : `t${n}/h${n}.h`
    const further = {
      'with a neighbour': `#if __has_include("n${n}.h")\n#include "n${n}.h"\n#endif\n`,
      include_next: `#if __has_include_next(<${name}>)\nint next${n};\n#endif\n`,
    }[use as string]
    write(real, `int header${n};\n${further ?? ''}`)
    write(`${dirname(real)}/n${n}.h`, `int neighbour${n};\n`)
    write(`t${n}/below/.keep`, '')
    if (place === 'linked file') link(`${home}/${name}`, real)
    if (place === 'linked directory') link(`${home}/board${n}`, `t${n}`)
    if (place === 'through ..') link(`${home}/board${n}`, `t${n}/below`)
    if (place === 'chain') {
      link(`${home}/board${n}`, `step${n}`)
      link(`step${n}`, `t${n}`)
    }
    if (use === 'has_include') return `#if __has_include("${name}")\nint has${n};\n#endif\n`
    return use === 'computed' ? `#define H${n} "${name}"\n#include H${n}\n` : `#include "${name}"\n`
  })
  write('m.c', `${lines.join('')}int source;\n`)
  return { words: [...words, '-idirafter', 'last'], env }
}
