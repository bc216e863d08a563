/**
 * Acceptance checks: programs of the node's operator that run before an attempt starts, and may refuse it.
 *
 * Exit 0 accepts; 1 refuses this job, 2 all jobs of its derivation's name, 3 all jobs. The first line on stdout is the
 * reason; `retry-after=SECONDS` says for how long. Checks run unsandboxed as the daemon's user. One that hangs, is
 * missing or exits otherwise refuses all jobs, since its verdict is unknown.
 */
import { mkdir } from 'node:fs/promises'
import { join } from 'node:path'
import { MeshError } from '../../base/errors.ts'
import { decodeText } from '../../base/text.ts'
import type { Action } from '../../wire/jobs/action.ts'
import { REFUSAL_MS_MAX, type AttemptOutcome, type Lease } from '../../wire/work/work-messages.ts'
import type { BuildEnd, Executor } from '../executor/executor.ts'
import {
  OPERATOR_PROGRAM_TIMEOUT_MS,
  OPERATOR_OUTPUT_BYTES_MAX,
  runOperatorProgram,
} from './operator-program.ts'
import { SEARCH_PATH } from '../../io/fs/tool-path.ts'

/** Duration of a refusal if the check prints no `retry-after`. */
export const REFUSAL_MS_DEFAULT = 5 * 60_000
const REASON_CHARS_MAX = 512

export type RefusedOutcome = Extract<AttemptOutcome, { kind: 'refused' }>

export interface AcceptanceChecks {
  /** Runs the checks; returns undefined if all accept. Throws the abort reason, or MESH0505 if they cannot run. */
  ask(
    lease: Lease,
    action: Action,
    /** `directory` is the attempt directory. Each check runs in its own subdirectory. */
    options: { readonly directory: string; readonly signal: AbortSignal },
  ): Promise<RefusedOutcome | undefined>
}

export interface AcceptanceCheckDeps {
  readonly executor: Executor
  /** Receives the error of a check that is itself broken, or an empty string if the check worked. */
  readonly onNote: (note: string) => void
}

/** Returns checks that run the programs in `paths` in order, until one refuses. */
export function acceptanceChecks(
  { executor, onNote }: AcceptanceCheckDeps,
  options: {
    readonly paths: readonly string[]
    readonly node: string
    readonly limitMs?: number
  },
): AcceptanceChecks {
  const { paths, node, limitMs = OPERATOR_PROGRAM_TIMEOUT_MS } = options
  return {
    async ask(lease, action, { directory, signal }) {
      for (const [index, path] of paths.entries()) {
        signal.throwIfAborted()
        const own = join(directory, `check-${index}`)
        await mkdir(own, { mode: 0o700 })
        const { end, output } = await runOperatorProgram(executor, {
          attempt: `${lease.attempt}-check${index}`,
          path,
          env: environmentOf(lease, action, node),
          directory: own,
          limitMs,
          signal,
        })
        const answer = answerOf(path, end, output, limitMs)
        onNote(answer.problem)
        if (answer.refused !== undefined) return answer.refused
      }
      return undefined
    },
  }
}

function environmentOf(lease: Lease, action: Action, node: string): Record<string, string> {
  return {
    PATH: SEARCH_PATH,
    HOME: '/build/home',
    TMPDIR: '/build/tmp',
    LC_ALL: 'C',
    MESH_ATTEMPT: lease.attempt,
    MESH_JOB: lease.job,
    MESH_NAME: lease.name,
    MESH_NODE: node,
    MESH_SYSTEM: action.system,
    MESH_ISOLATION: lease.vm === undefined ? lease.isolation : 'vm',
    MESH_NETWORK: action.network ? '1' : '0',
    MESH_CPUS: String(lease.cpus),
    MESH_MEMORY: String(lease.memoryBytes),
    MESH_DISK: String(lease.diskBytes),
  }
}

interface Answer {
  readonly refused: RefusedOutcome | undefined
  /** The error if the check itself is broken, otherwise empty. */
  readonly problem: string
}

function answerOf(path: string, end: BuildEnd, output: Uint8Array, limitMs: number): Answer {
  const wrong = (what: string): Answer => {
    const problem = `check ${path} ${what}`
    return {
      refused: { kind: 'refused', scope: 'all', reason: problem, forMs: REFUSAL_MS_DEFAULT },
      problem,
    }
  }
  switch (end.kind) {
    case 'cancelled':
      throw new MeshError('MESH0304', 'the root has stopped it')
    case 'crashed':
    case 'infrastructure':
      throw new MeshError('MESH0505', `check ${path}: ${end.message}`)
    case 'builder-not-found':
      return wrong(`cannot be run: ${end.message.slice(0, REASON_CHARS_MAX).toWellFormed()}`)
    case 'signalled':
      return wrong(`was ended by ${end.signal}`)
    case 'limit':
      return end.limit === 'log'
        ? wrong(`printed more than ${OPERATOR_OUTPUT_BYTES_MAX} bytes`)
        : wrong(`did not answer within ${limitMs / 1000} s`)
    case 'exited': {
      if (end.code === 0) return { refused: undefined, problem: '' }
      const scope = ([undefined, 'job', 'name', 'all'] as const)[end.code]
      if (scope === undefined) return wrong(`ended with ${end.code}, which is none of 0, 1, 2, 3`)
      const { reason, forMs } = parseCheckOutput(decodeText(output))
      return {
        refused: { kind: 'refused', scope, reason: reason || `check ${path} refused it`, forMs },
        problem: '',
      }
    }
  }
}

export function parseCheckOutput(output: string): {
  readonly reason: string
  readonly forMs: number
} {
  const after = /(?:^|[\s;,]+)retry-after=(\d{1,9})\b/.exec(output)
  const first = output
    .replace(after?.[0] ?? '', '')
    .split('\n')
    .find((line) => line.trim() !== '')
  const seconds = after?.[1] === undefined ? REFUSAL_MS_DEFAULT / 1000 : Number(after[1])
  return {
    // Replace control characters, which a terminal would interpret.
    reason: (first ?? '')
      .replaceAll(/\p{Cc}/gu, ' ')
      .trim()
      .slice(0, REASON_CHARS_MAX)
      .toWellFormed(),
    forMs: Math.min(REFUSAL_MS_MAX, seconds * 1000),
  }
}
