/** A member of a real mesh that takes jobs over a real link, and signs results without running or downloading anything. */
import { systemClock } from '../../src/base/clock.ts'
import type { PeerLink } from '../../src/node/links/peer-link.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import type { Entry } from '../../src/wire/core/tree.ts'
import { decodeAction } from '../../src/wire/jobs/action.ts'
import { signResult } from '../../src/wire/jobs/result.ts'
import { IMAGE_SANDBOX_REVISION, sandboxFeaturesOf } from '../../src/wire/jobs/sandbox-revision.ts'
import type { FinishedAttempt, Lease } from '../../src/wire/work/work-messages.ts'
import { environment, GIB } from '../../test/scheduler/samples.ts'
import { child, type Member } from '../node/member-host.ts'
import { failed } from '../../test/scheduler/world.ts'

const CPUS = 16
const HEARTBEAT_MS = 2_000
const IMAGES = environment({
  isolation: 'image',
  features: sandboxFeaturesOf(IMAGE_SANDBOX_REVISION),
})

/** A package fails if its dependencies cannot be installed. Outputs that a user gets are links, which need no blob. */
function finish({ identity, name }: Member, lease: Lease): FinishedAttempt {
  const action = decodeAction(lease.action)
  const digest = sha256(lease.action)
  const usage = { wallMs: 1000, cpuMs: 900, maxRssBytes: 1024 }
  const outputOf = (output: string): Entry =>
    lease.name === 'repository' || lease.name === 'small'
      ? { kind: 'symlink', target: digest }
      : {
          kind: 'file',
          digest: action.fetch ?? sha256(output + digest),
          size: 1,
          executable: false,
        }
  const result = {
    v: 1 as const,
    action: digest,
    jobKey: lease.jobKey,
    attempt: lease.attempt,
    exitCode: 0,
    usage,
    outputs: Object.fromEntries(action.outputs.map(([output]) => [output, outputOf(output)])),
    log: { digest: sha256(''), size: 0 },
    userland: lease.userland,
    builder: {
      peerId: identity.peerId,
      name,
      system: lease.host ?? action.system,
      isolation: lease.isolation,
    },
    endedAtWallMs: systemClock().wallMs(),
  }
  return {
    attempt: lease.attempt,
    outcome: action.env['problem']
      ? failed
      : { kind: 'built', result: signResult(result, identity.signer) },
    usage,
    phases: { build: 1_000 },
    bytes: { peer: 0, mirror: 0, local: 0 },
  }
}

export async function startSimulatedWorker(member: Member, root: string): Promise<AsyncDisposable> {
  const finished = new Map<string, FinishedAttempt>()
  /** The worker has every program that the root asks for. */
  const tools: Record<string, string> = {}
  let link: PeerLink | undefined
  let [seq, ackSeq] = [0, 0]
  const report = (): void =>
    link?.requestSync(() => ({
      type: 'sync',
      seq: (seq += 1),
      ackSeq,
      state: 'ready',
      note: '',
      environments: [environment({ tools }), IMAGES],
      capacity: { cpus: CPUS, memoryBytes: 1024 * GIB, diskBytes: 1024 * GIB },
      running: [],
      finished: [...finished.values()],
    }))
  const connection = await child(member, root, {
    onLink(opened) {
      link = opened
      ;[seq, ackSeq] = [0, 0]
      report()
    },
    onDesired({ seq: heard, ack, grants, tools: asked }) {
      const isAsked = asked.some((name) => !(name in tools))
      for (const name of asked) tools[name] = name
      ackSeq = heard
      for (const attempt of ack) finished.delete(attempt)
      for (const lease of grants)
        if (!finished.has(lease.attempt)) finished.set(lease.attempt, finish(member, lease))
      if (grants.length > 0 || isAsked) report()
    },
  })
  const heartbeat = setInterval(report, HEARTBEAT_MS)
  return {
    async [Symbol.asyncDispose]() {
      clearInterval(heartbeat)
      await connection[Symbol.asyncDispose]()
    },
  }
}
