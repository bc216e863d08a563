/** Reads ctest's verdicts from its logs. */
import { fstatSync, readSync, statSync } from 'node:fs'
import { join } from 'node:path'
import { openFile } from '../../../io/fs/file-io.ts'
import { ifAccessible } from '../../../io/fs/if-accessible.ts'
import { readOrEmptySync } from '../../../io/fs/read-or-empty.ts'
import { readdirOrEmptySync } from '../../../io/fs/readdir-or-empty.ts'
import type { HarnessTest, Verdict } from './harness.ts'

export const LOGS = 'Testing/Temporary'
export const COSTS = 'CTestCostData.txt'
const LIST_BYTES_MAX = 16 * 1024 * 1024
const LOG_BYTES_MAX = 256 * 1024 * 1024

/** Only the list at the end of ctest's output tells a timeout from other failures. `path` is that of `--output-log`. */
export function timeoutsAt(path: string): Set<string> {
  const text = ifAccessible(() => endOf(path)) ?? ''
  const list = text.slice(Math.max(0, text.lastIndexOf('The following tests FAILED:')))
  const lines = list.matchAll(/^\t\S* *\d+ - (.*) \(Timeout\)/gm)
  return new Set(lines.map(([, name = '']) => name))
}

function endOf(path: string): string {
  using file = openFile(path, 'r')
  const { size } = fstatSync(file.fd)
  const bytes = Buffer.alloc(Math.min(size, LIST_BYTES_MAX))
  return bytes.toString('utf8', 0, readSync(file.fd, bytes, 0, bytes.length, size - bytes.length))
}

export function verdictsIn(
  directory: string,
  tests: readonly HarnessTest[],
  { wallMs, timeouts }: { readonly wallMs: number; readonly timeouts: ReadonlySet<string> },
): Verdict[] {
  const newest = (pattern: RegExp): string => {
    const [found] = readdirOrEmptySync(directory)
      .filter((name) => pattern.test(name))
      .map((name) => join(directory, name))
      .map((path) => ({ path, status: ifAccessible(() => statSync(path)) }))
      .filter(({ status }) => status && status.mtimeMs >= wallMs && status.size <= LOG_BYTES_MAX)
    return found ? readOrEmptySync(found.path) : ''
  }
  const ids = new Map(tests.map(({ name }, id) => [name, id]))
  const failed = new Set(
    newest(/^LastTestsFailed.*\.log$/)
      .replaceAll(/^\d+:/gm, '')
      .split('\n'),
  )
  const runs = newest(/^LastTest(?:_.*)?\.log$/)
    .matchAll(/^\d+\/\d+ Test: (.*)$[^]*?^<end of output>\nTest time = +([\d.]+) sec$/gm)
    .map(([, name = '', seconds]) => [name, 1000 * Number(seconds)] as const)
  // The log may be too large to read.
  const times = new Map([...timeouts.values().map((name) => [name, 0] as const), ...runs])
  return Array.from(times, ([name, ms]) => ({
    id: ids.get(name) ?? -1,
    name: ids.has(name) ? undefined : name,
    ms,
    hasFailed: failed.has(name),
    hasTimedOut: timeouts.has(name),
  }))
}
