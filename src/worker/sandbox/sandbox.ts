/**
 * Finds out whether the sandbox works on this machine, by running a trial build in it.
 *
 * Nothing is inferred from versions or settings: kernels, containers and security modules forbid namespaces in too many
 * ways. A failed trial is reported with its exact error.
 */
import { mkdirSync, readFileSync } from 'node:fs'
import { chmod, chown, mkdir, mkdtemp, readdir, writeFile } from 'node:fs/promises'
import { basename, join } from 'node:path'
import { messageOf } from '../../base/errors.ts'
import { removeTree } from '../../files/threads/remove-job.ts'
import {
  SANDBOX_OFF_REASON,
  type BuildOutcome,
  type BuildSpec,
  type SandboxChoice,
} from '../executor/executor-protocol.ts'
import { HELPER_SOURCE, findSandboxHelper } from './helper-program.ts'
import { systemOfKernel } from '../probe/systems.ts'
import {
  PROBE_ELF_TARGETS,
  generateProbeElf,
  PROBE_SUCCESS_EXIT_CODE,
} from '../probe/trial-program.ts'
import { RunningBuild, type BuildDeps } from '../running/running-build.ts'
import { BUILD_PATH } from '../../wire/jobs/action.ts'
import { ifAccessible } from '../../io/fs/if-accessible.ts'
import { HOST_SANDBOX_REVISION } from '../../wire/jobs/sandbox-revision.ts'

const TRIAL_MS = 20_000
const UNFILTERED_EXIT = 6
/** Script that checks the build's user and isolation. Exits with UNFILTERED_EXIT unless it has more seccomp filters than `$1`. */
const TRIAL = `[ "$(id -u)" = 1000 ] || exit 2
if (: > /usr/.mesh) 2>/dev/null || (: > /.mesh) 2>/dev/null; then exit 3; fi
[ ! -e /root/. ] && [ ! -e /home ] || exit 4
echo yes > /build/out/out || exit 5
while read -r name count; do
  [ "$name" != Seccomp_filters: ] || [ "$count" -le "$1" ] || exit 0
done < /proc/self/status
exit ${UNFILTERED_EXIT}`

/** A container or systemd may have given this process filters, which builds inherit. */
const ownFilterCount = (): string =>
  /^Seccomp_filters:\s*(\d+)/m.exec(readFileSync('/proc/self/status', 'utf8'))?.[1] ?? '0'

export const sandboxDirectory = (dataDirectory: string): string => join(dataDirectory, 'sandbox')

/** An empty directory, whose time tells when this node first ran with this revision of the sandbox. */
export const revisionMarker = (dataDirectory: string): string =>
  join(sandboxDirectory(dataDirectory), `revision-${HOST_SANDBOX_REVISION}`)

/** Creates the sandbox directory, accessible only to this user. */
export async function createSandboxDirectory(dataDirectory: string): Promise<string> {
  const directory = sandboxDirectory(dataDirectory)
  await mkdir(directory, { recursive: true, mode: 0o700 })
  // A node must start on a full disk too.
  ifAccessible(
    () => mkdirSync(revisionMarker(dataDirectory), { recursive: true }),
    'ENOSPC',
    'EDQUOT',
  )
  return directory
}

/** Removes what a killed executor left of its temporary files. Only one executor works in a data directory. */
export async function removeStaleSandboxFiles(dataDirectory: string): Promise<void> {
  const directory = await createSandboxDirectory(dataDirectory)
  for (const name of await readdir(directory))
    if (/^(?:pipes|trial|compile|etc)-/.test(name)) await removeTree(join(directory, name))
}

/** `directory` is the sandbox directory. */
export async function probeSandbox(
  deps: TrialDeps,
  { directory, allowsSandbox }: { readonly directory: string; readonly allowsSandbox: boolean },
): Promise<SandboxChoice> {
  if (!allowsSandbox) return noSandbox(SANDBOX_OFF_REASON)
  const program = await findSandboxHelper(directory)
  const trials = [tryOut(deps, directory), probeImages(deps, directory)] as const
  // Wait for both trial builds, even if one fails.
  await Promise.allSettled(trials)
  try {
    const [isFiltered, images] = await Promise.all(trials)
    return { method: 'helper', program, reasons: [], isFiltered, ...images }
  } catch (error) {
    return noSandbox(messageOf(error))
  }
}

const noSandbox = (reason: string): SandboxChoice => ({
  method: 'none',
  program: '',
  reasons: [reason],
  imageProblem: 'there is no sandbox',
})

async function probeImages(
  deps: TrialDeps,
  directory: string,
): Promise<Pick<SandboxChoice, 'imageProblem' | 'needsOwnedLayers'>> {
  const imageProblem = await problemOfImages(deps, directory, { isOwned: false })
  if (imageProblem === undefined || deps.layout.uid === process.geteuid?.()) return { imageProblem }
  const remaining = await problemOfImages(deps, directory, { isOwned: true })
  return remaining === undefined ? { needsOwnedLayers: true } : { imageProblem: remaining }
}

/** Runs a test program in a minimal image. Returns the error, or undefined on success. */
async function problemOfImages(
  deps: TrialDeps,
  directory: string,
  { isOwned }: { readonly isOwned: boolean },
): Promise<string | undefined> {
  const kind = PROBE_ELF_TARGETS.get(systemOfKernel())
  if (kind === undefined) return `no trial program for ${systemOfKernel()}`
  const attempt = await mkdtemp(join(directory, 'trial-'))
  const layer = await mkdtemp(join(directory, 'trial-'))
  try {
    await chmod(layer, 0o755)
    if (isOwned) await chown(layer, deps.layout.uid, deps.layout.gid)
    await writeFile(join(layer, 'trial'), generateProbeElf(kind), { mode: 0o755 })
    const { end } = await runTrial(deps, attempt, {
      isolation: 'image',
      image: { layers: [layer] },
      argv: ['/trial'],
    })
    if (end.kind === 'exited' && end.code === PROBE_SUCCESS_EXIT_CODE) return undefined
    return 'message' in end ? end.message : `the trial ended as ${JSON.stringify(end)}`
  } finally {
    await removeTree(attempt)
    await removeTree(layer)
  }
}

type TrialDeps = Pick<BuildDeps, 'clock' | 'layout' | 'spawner'>

function runTrial(
  deps: TrialDeps,
  directory: string,
  what: Pick<BuildSpec, 'isolation' | 'argv' | 'image'>,
): Promise<BuildOutcome> {
  const spec: BuildSpec = {
    ...what,
    attempt: basename(directory),
    directory,
    env: { PATH: BUILD_PATH },
    cwd: '/build/work',
    inputs: [{ path: '/build/in/trial', source: { kind: 'file', hostPath: HELPER_SOURCE } }],
    network: false,
    limits: { timeoutMs: TRIAL_MS, maxSilentMs: TRIAL_MS, maxLogBytes: 64 * 1024 },
  }
  return new RunningBuild(deps, spec, () => {}).outcome
}

/** Runs a trial build, and returns whether the seccomp filter is active. Throws if isolation fails. */
async function tryOut(deps: TrialDeps, directory: string): Promise<boolean> {
  const attempt = await mkdtemp(join(directory, 'trial-'))
  try {
    const { end } = await runTrial(deps, attempt, {
      isolation: 'namespace',
      argv: ['/bin/sh', '-c', TRIAL, 'trial', ownFilterCount()],
    })
    if (end.kind !== 'exited')
      throw new Error('message' in end ? end.message : `the trial ended as ${JSON.stringify(end)}`)
    if (end.code !== 0 && end.code !== UNFILTERED_EXIT)
      throw new Error(`the sandbox did not isolate the trial build: exit ${end.code}`)
    return end.code === 0
  } finally {
    await removeTree(attempt)
  }
}
