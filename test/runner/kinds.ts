/** Sorts tests by what they need (docs/adr/0072). */
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { BASIC_TOOLS } from '../support/needs.ts'
import { importsIn, ROOT } from './checkout.ts'

/**
 * - `unit` needs nothing but temporary files: no process, thread or socket. `unit-guard.ts` checks that.
 * - `mesh` runs mesh's own daemons, servers, threads or sandboxes, and at most make and a C compiler.
 * - `system` needs a foreign tool, root or an old release.
 */
export type Kind = 'unit' | 'mesh' | 'system'

/** Makes a test `system`. It ends a title, or stands in the first comment for all tests of a file. */
export const SYSTEM_TAG = / @(?:tools|root)\b/
/** Stands in the first comment of a file whose imports do not show that it is `mesh`. */
const MESH_TAG = / @mesh\b/

/** An import of a module that starts a process or thread, or opens a socket. */
const STARTS_OR_LISTENS =
  /^import (?!type )[^']*'node:(?:child_process|worker_threads|dgram|net|tls|https?|http2)'/m
const PROGRAMS = 'test/support/programs.ts'
const OLD_RELEASES = 'test/compat/released.ts'
/** These ask what the machine has, which a test of any kind may do. */
const PROBES = new Set(['test/support/needs.ts', 'test/support/namespaces.ts'])

const texts = new Map<string, string>()

export function textOf(file: string): string {
  const text = texts.get(file) ?? readFileSync(join(ROOT, file), 'utf8')
  texts.set(file, text)
  return text
}

const imports = new Map<string, readonly string[]>()

/** Returns a test file, and the modules outside `src` that it loads directly or through each other. */
export function withHelpers(file: string): string[] {
  const isHelper = (path: string): boolean =>
    /^(?!src\/).*\.ts$/.test(path) && !PROBES.has(path) && existsSync(join(ROOT, path))
  const reached = new Set([file])
  for (const one of reached) {
    const own = imports.get(one) ?? importsIn(one).filter(isHelper)
    imports.set(one, own)
    for (const helper of own) reached.add(helper)
  }
  return [...reached]
}

/** Whether a module skips tests for the lack of anything but a sandbox, make or a C compiler. */
function hasForeignNeed(file: string): boolean {
  const text = textOf(file)
  const needs = [...text.matchAll(/\blacks\(([^)]*)\)/g)].flatMap(
    ([, list = '']) => list.match(/[^\s,'][^,']*/g) ?? [],
  )
  return text.includes('.skip(') || needs.some((need) => !BASIC_TOOLS.has(need))
}

/** Returns the kind of those tests of a file that have no tag in their title. */
export function kindOf(file: string): Kind {
  const [comment = ''] = /^\/\*\*.*?\*\//s.exec(textOf(file)) ?? []
  const modules = withHelpers(file)
  if (SYSTEM_TAG.test(comment) || modules.includes(OLD_RELEASES)) return 'system'
  // End-to-end tests share their set-up, so the need of one is that of its file.
  if (file.startsWith('test/e2e/'))
    return modules.some((one) => /^test\/(?:e2e|support)\//.test(one) && hasForeignNeed(one))
      ? 'system'
      : 'mesh'
  const isMesh =
    MESH_TAG.test(comment) ||
    modules.some((one) => one === PROGRAMS || STARTS_OR_LISTENS.test(textOf(one)))
  return isMesh ? 'mesh' : 'unit'
}

export const hasSystemTag = (file: string): boolean => SYSTEM_TAG.test(textOf(file))
export const startsPrograms = (file: string): boolean => withHelpers(file).includes(PROGRAMS)
