/** Draws source packages of Debian by a seed. */
import assert from 'node:assert/strict'
import { execSync } from 'node:child_process'
import { hash } from 'node:crypto'
import { machineMirror } from '../../examples/debian/apt.ts'

/** Lists the source packages of Debian 12 `main`, each with the size of its files. */
export function sourcePackages(): { readonly name: string; readonly sizeBytes: number }[] {
  const mirror = machineMirror('Debian') ?? assert.fail("this machine's apt has no Debian mirror")
  const index = execSync(`curl -fsS ${mirror}/dists/bookworm/main/source/Sources.xz | xz -d`, {
    encoding: 'utf8',
    maxBuffer: 2 ** 28,
  })
  const sizes = new Map<string, number>()
  for (const record of index.trim().split('\n\n')) {
    if (
      !/^Architecture:.* (?:any|all|linux-any|amd64)(?: |$)/m.test(record) ||
      record.includes('\nExtra-Source-Only: yes')
    )
      continue
    const files = [...record.matchAll(/^ [\da-f]{64} (\d+)/gm)]
    sizes.set(
      record.slice('Package: '.length, record.indexOf('\n')),
      files.reduce((sum, [, size]) => sum + Number(size), 0),
    )
  }
  return [...sizes].map(([name, sizeBytes]) => ({ name, sizeBytes }))
}

/** Returns the names whose SHA-256 of `SEED NAME` is lowest. */
export const draw = (names: Iterable<string>, seed: number, count: number): string[] =>
  [...names]
    .map((name) => `${hash('sha256', `${seed} ${name}`)} ${name}`)
    .toSorted()
    .slice(0, count)
    .map((line) => line.slice(65))
