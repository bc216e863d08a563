/** Builds a set with guix-daemon. Its store may be one of an earlier run, which has the results and failures already. */
import { existsSync, readFileSync, renameSync, writeFileSync } from 'node:fs'
import { availableParallelism } from 'node:os'
import { basename, join } from 'node:path'
import { nameOfDerivation } from '../../src/nix/graphs/mesh-derivation.ts'
import { startGuix, type GuixMachine } from '../support/guix.ts'
import { COLLECTION } from '../support/needs.ts'
import { testCounts, type Registered, type Results } from './results.ts'
import { askRecipes, fileOf, MAX_SILENT_S, SET, TIMEOUT_S } from './sets.ts'

const BUILD = `guix build --no-grafts --no-offload --timeout=${TIMEOUT_S} --max-silent-time=${MAX_SILENT_S}`

export interface DaemonResults extends Results {
  /** The derivations of the set, by name. */
  readonly targets: ReadonlyMap<string, string>
  /** The derivation of each output path, valid or not, of the set and of all below it. */
  readonly derivers: ReadonlyMap<string, string>
}

export const startBuilder = (root: string, within: readonly string[]): Promise<GuixMachine> =>
  startGuix({
    root,
    within,
    shared: [COLLECTION],
    daemonArgs: [
      ...['--no-substitutes', '--cache-failures', '--log-compression=none'],
      // Otherwise equal files of an input are hard links, and relocate.sh patches perl twice.
      '--disable-deduplication',
      `--max-jobs=${availableParallelism()}`,
    ],
  })

export async function buildWithDaemon(
  guix: GuixMachine,
  names: readonly string[],
): Promise<DaemonResults> {
  const { rows } = await askRecipes(guix, fileOf(SET, 'archives'), ['derive', ...names])
  const targets = new Map(rows.entries().map(([name, [drv = '']]) => [name, drv]))
  const drvs = [...targets.values()].join(' ')
  // A failure shows as an output that is not valid.
  await guix.run(`${BUILD} --keep-going --verbosity=1 ${drvs} >/build.log 2>&1`)
  const printed = await guix.output(`guix repl -- ${import.meta.dirname}/outputs.scm ${drvs}`)
  const derivers = new Map<string, string>()
  const outputs = new Map<string, Registered>()
  for (const line of printed.trim().split('\n')) {
    const [drv = '', path = '', narHash, ...references] = line.trim().split(' ')
    derivers.set(path, drv)
    if (narHash !== undefined) outputs.set(path, { narHash, references: references.toSorted() })
  }
  const tests = [...new Set(derivers.values())].flatMap((drv) => {
    const base = basename(drv)
    const log = join(guix.root, 'var/log/guix/drvs', base.slice(0, 2), base.slice(2))
    return existsSync(log) ? testCounts(nameOfDerivation(drv), readFileSync(log, 'latin1')) : []
  })
  return { targets, derivers, outputs, tests }
}

/** Builds a derivation again, and returns whether the daemon got another result than before. */
export async function isIrreproducible(guix: GuixMachine, drv: string): Promise<boolean> {
  const { stderr } = await guix.run(`${BUILD} --check --verbosity=0 ${drv}`)
  return stderr.includes('may not be deterministic')
}

/** Copies derivations with their sources and without any output, so that the mesh has to build all of them. */
export async function copyDerivations(
  from: GuixMachine,
  to: GuixMachine,
  drvs: readonly string[],
): Promise<void> {
  const key = await from.output(
    '[ -e /etc/guix/signing-key.pub ] || guix archive --generate-key >&2; cat /etc/guix/signing-key.pub',
  )
  await to.output('echo "$KEY" | guix archive --authorize', { KEY: key })
  // `guix archive --export` would build the derivations, and export their outputs.
  const exported = `(use-modules (guix))
    (with-store store (call-with-output-file "/drvs.nar" (lambda (port)
      (export-paths store (cdr (command-line)) port #:recursive? #t))))`
  writeFileSync(join(from.root, 'export.scm'), exported)
  await from.output(`guix repl -- /export.scm ${drvs.join(' ')}`)
  renameSync(join(from.root, 'drvs.nar'), join(to.root, 'drvs.nar'))
  await to.output('guix archive --import </drvs.nar; rm /drvs.nar')
}
