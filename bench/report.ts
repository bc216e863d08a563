/** Prints benchmark results as a table, and stores them with the commit and the machine. */
import { execFileSync } from 'node:child_process'
import { existsSync, mkdirSync, readFileSync, writeFileSync } from 'node:fs'
import { cpus } from 'node:os'
import { join } from 'node:path'
import { z } from 'zod'
import type { Figures } from './subject.ts'

const RESULTS = join(import.meta.dirname, 'results')
const Results = z.looseObject({
  commit: z.string().default('unknown'),
  cpu: z.string().default('unknown'),
  earlier: z.record(z.string(), z.string()).default({}),
  figures: z.record(
    z.string(),
    z.object({
      value: z.number(),
      unit: z.string(),
      peer: z.union([z.number(), z.string()]).exactOptional(),
      ratio: z.number().exactOptional(),
      range: z.tuple([z.number(), z.number()]).readonly().exactOptional(),
    }),
  ),
})
type Results = z.infer<typeof Results>

function git(...args: readonly string[]): string {
  return execFileSync('git', args, {
    cwd: import.meta.dirname,
    encoding: 'utf8',
    stdio: ['ignore', 'pipe', 'ignore'],
  }).trim()
}

/** The commit that was measured, with `+` when the checkout had changes; `unknown` outside of git. */
function commitOf(): string {
  try {
    const isChanged = git('status', '--porcelain', '--', ':/', ':!/bench/results') !== ''
    return git('rev-parse', '--short=12', 'HEAD') + (isChanged ? '+' : '')
  } catch {
    return 'unknown' // an unpacked archive has no history
  }
}

/** Returns the commit, date and machine. Call this before measuring, because the checkout may change. */
export function circumstances(): Readonly<Record<string, string | number>> {
  return {
    commit: commitOf(),
    date: new Date().toISOString(),
    cpu: cpus()[0]?.model ?? 'unknown',
    cores: cpus().length,
    node: process.version,
  }
}

export function printTable(name: string, figures: Figures): void {
  const rows = Object.entries(figures).map(([what, { value, unit, peer, ratio, range }]) => [
    what,
    `${value} ${unit}`,
    typeof peer === 'number' ? `${peer} ${unit}` : (peer ?? ''),
    ratio === undefined
      ? ''
      : ratio.toFixed(2) + (range ? ` (${range.map((one) => one.toFixed(2)).join(' to ')})` : ''),
  ])
  const table = [[name.toUpperCase(), 'VALUE', 'PEER', 'RATIO'], ...rows]
  const widths = [0, 1, 2].map((column) =>
    Math.max(...table.map((row) => row[column]?.length ?? 0)),
  )
  for (const row of table)
    console.log(
      row
        .map((cell, column) => cell.padEnd(widths[column] ?? 0))
        .join('  ')
        .trimEnd(),
    )
  console.log()
}

/** Writes `results/FILE.json`, and returns the same JSON on one line. */
export function writeResults(
  file: string,
  results: { readonly subject: string; readonly figures: Figures } & Readonly<
    Record<string, unknown>
  >,
): string {
  mkdirSync(RESULTS, { recursive: true })
  writeFileSync(join(RESULTS, `${file}.json`), `${JSON.stringify(results, undefined, 2)}\n`)
  return JSON.stringify(results)
}

/** Returns the figures stored by `writeResults`, or none if the file does not exist. */
export const readFigures = (file: string): Figures => readResults(file).figures

/** Adds the stored figures that were not measured again. `earlier` has the commit and the CPU of each. */
export function withEarlier(
  file: string,
  figures: Figures,
): { readonly figures: Figures; readonly earlier: Record<string, string> } {
  const old = readResults(file)
  const kept = Object.keys(old.figures).filter((name) => !(name in figures))
  return {
    figures: { ...old.figures, ...figures },
    earlier: Object.fromEntries(
      kept.map((name) => [name, old.earlier[name] ?? `${old.commit}, ${old.cpu}`]),
    ),
  }
}

/** Returns the stored figures with their commits and CPUs. */
function readResults(file: string): Results {
  const path = join(RESULTS, `${file}.json`)
  return Results.parse(existsSync(path) ? JSON.parse(readFileSync(path, 'utf8')) : { figures: {} })
}
