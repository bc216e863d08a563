/** The backend of `mesh shell`: each shell lives as long as the connection of the client that opened it. */
import { hasCode, MeshError } from '../../base/errors.ts'
import type { HostEnvironment } from '../../worker/host/host-environment.ts'
import type { DebugShellManager } from '../../worker/shells.ts'
import { decodeAction } from '../../wire/jobs/action.ts'
import {
  SandboxShellQuery,
  SandboxShellTarget,
  type SandboxShellLaunch,
} from '../../wire/api/api.ts'
import { parseWith } from '../../wire/codec/cbor.ts'
import { parseCid, type BlobRef, type Digest } from '../../wire/core/digest.ts'
import { NIX_STORE_BUILDER } from '../../wire/jobs/derivation.ts'
import { isRemoteAction } from '../../wire/jobs/remote-action.ts'
import { callRoute, type AskJson } from '../../wire/routes/route-call.ts'

export interface ShellEndpointDeps {
  readonly shells: DebugShellManager | undefined
  readonly environments: () => HostEnvironment['environments']
  readonly node: string
  /** Fetches a tree with its files. Returns undefined if no node has it. */
  readonly obtainTree: (digest: Digest, signal: AbortSignal) => Promise<BlobRef | undefined>
  readonly ask: AskJson
}

/** Prepares a shell, yields one line when it is ready, and cleans up when the client disconnects. */
export async function* openShell(
  { shells, environments, node, ask, obtainTree }: ShellEndpointDeps,
  job: string,
  query: unknown,
  signal: AbortSignal,
): AsyncIterable<string> {
  const { pid, argv, attempt, fresh } = parseWith(SandboxShellQuery, query, 'question for a shell')
  if (shells === undefined)
    throw new MeshError('MESH0604', `${node} has no worker: ask a node that builds`)
  const target = await callRoute(ask, 'GET /api/jobs/{id}/shell-target', SandboxShellTarget, {
    id: job,
    query: { attempt },
  })
  const action = decodeAction(Buffer.from(target.action, 'base64'))
  const env = {
    MESH_JOB: target.job,
    MESH_JOBS: '1',
    MESH_NODE: node,
    MESH_SYSTEM: action.system,
    TERM: 'xterm-256color',
    PS1: `mesh ${target.name}$ `,
  }
  // The sandboxes of virtual machines, Nix and Bazel do not have the directories that are kept.
  const canRestore =
    fresh === undefined &&
    action.vm === undefined &&
    action.argv[0] !== NIX_STORE_BUILDER &&
    !isRemoteAction(action)
  const digest = canRestore ? parseCid(target.kept ?? '')?.digest : undefined
  const ref =
    digest &&
    (await obtainTree(digest, signal).catch((error: unknown) => {
      if (!hasCode(error, 'MESH0501')) throw error
      return undefined
    }))
  const kept = ref && { kind: 'dir' as const, ...ref }
  await using shell = await shells.open(
    { action, host: target.host, env, argv, kept, parentPid: pid },
    signal,
  )
  const ready: SandboxShellLaunch = {
    ...shell.command,
    uid: process.geteuid?.() ?? 0,
    name: target.name,
    warning: differenceOf(target, environments()),
    isRestored: kept !== undefined,
    ...(canRestore &&
      target.kept !== undefined &&
      kept === undefined && {
        note: `this is the state before the build; ${target.kept === null ? 'to get the one in which it failed' : 'no node has the files of the failed one any more'}: mesh submit --keep-failed`,
      }),
  }
  yield JSON.stringify(ready)
  // Wait for the client to disconnect.
  if (!signal.aborted)
    await new Promise<void>((resolve) =>
      signal.addEventListener('abort', () => resolve(), { once: true }),
    )
}

/** Returns a warning if the job used host tools that differ from this node's. */
function differenceOf(
  { ran }: SandboxShellTarget,
  environments: HostEnvironment['environments'],
): string | null {
  if (ran === null || ran.base === null) return null
  const own = environments.find(({ isolation }) => isolation === 'namespace')
  if (own === undefined || own.base === ran.base) return null
  return `it ran on ${ran.node} with the tools of another system (${ran.label}); these are ${own.label}'s`
}
