/**
 * The wizard's questions: at most six, each with a default answer. A question applies its answer to the draft, which
 * the configuration schema then validates.
 */
import { isAbsolute, join, resolve } from 'node:path'
import { parseSize } from '../../../../base/units.ts'
import { ROLES } from '../../../../wire/trust/roles.ts'
import { isWorker, proposedSettingsOf, withExplicitSettings, type ConfigDraft } from './draft.ts'
import { isJobKind, JOB_KIND_NAMES, JOB_KINDS } from '../job-kinds.ts'
import { WORKER_POLICIES } from '../../../config/policy.ts'
import type { SettingValue } from '../proposals/proposal.ts'

/** The updated draft, or the reason why the answer is invalid. */
type Taken = ConfigDraft | { readonly problem: string }

export interface Question {
  readonly title: string
  readonly choices: readonly string[]
  /** The default answer. */
  readonly proposed: string
  readonly reason: string
  take(answer: string): Taken
}

/** Builds a question, or returns undefined to skip it. The question's `take` receives a trimmed, non-empty answer. */
type MakeQuestion = (draft: ConfigDraft, places: WizardDirectories) => Question | undefined

export interface WizardDirectories {
  readonly cwd: string
  readonly home: string
  readonly data: string
}

const YOU = 'you said so'

const askPlace: MakeQuestion = (draft) => {
  if (isSaid(draft, 'node.parents', 'node.listen') || draft.place?.kind === 'member')
    return undefined
  return {
    title: 'Which mesh is it for?',
    choices: [
      'alone    a single-machine mesh that accepts no other nodes',
      'new      the first machine of a mesh that others will join',
      'join     an existing mesh, with a token of its root: mesh token create',
      'ADDRESS  the same, by the node there, such as root.lan:7421',
    ],
    proposed: 'alone',
    reason: 'a mesh of one machine is a good start, and grows later',
    take(answer) {
      if (answer === 'alone' || answer === 'new') return { ...draft, place: { kind: answer } }
      if (answer === 'join') return { ...draft, place: { kind: 'join', parents: [] } }
      if (!/[:/]/.test(answer))
        return {
          problem: `${JSON.stringify(answer)} is none of alone, new, join, and an address such as root.lan:7421`,
        }
      return withExplicitSettings(draft, YOU, { 'node.parents': words(answer) })
    },
  }
}

const askRoles: MakeQuestion = (draft) => {
  if (isSaid(draft, 'node.roles')) return undefined
  return {
    title: 'What should it do?',
    choices: [
      'root     coordinate requests and schedule their jobs',
      'worker   build',
      'store    store blobs and serve them to other nodes',
      `any of ${ROLES.join(', ')}`,
    ],
    ...proposed(draft, 'node.roles'),
    take(answer) {
      const roles = words(answer)
      const stray = roles.find((word) => !ROLES.some((role) => role === word))
      return stray === undefined
        ? withExplicitSettings(draft, YOU, { 'node.roles': roles })
        : { problem: `${JSON.stringify(stray)} is none of ${ROLES.join(', ')}` }
    },
  }
}

const askJobs =
  (isSet: boolean): MakeQuestion =>
  (draft) => {
    if (isSet || !isWorker(draft)) return undefined
    return {
      title: 'What will it build mostly?',
      choices: JOB_KIND_NAMES.map((name) => `${name.padEnd(9)}${JOB_KINDS[name].text}`),
      proposed: draft.jobs,
      reason: 'a safe choice; it sets how much memory each CPU needs',
      take(answer) {
        return isJobKind(answer)
          ? { ...draft, jobs: answer }
          : { problem: `${JSON.stringify(answer)} is none of ${JOB_KIND_NAMES.join(', ')}` }
      },
    }
  }

const askBuilds: MakeQuestion = (draft) => {
  if (isSaid(draft, 'worker.policy', 'worker.cpus') || !isWorker(draft)) return undefined
  const policy = proposed(draft, 'worker.policy')
  const cpus = proposed(draft, 'worker.cpus')
  return {
    title: 'When may builds run, and on how many CPUs?',
    choices: [
      'dedicated     always',
      'proportional  on the CPUs that other processes leave idle',
      'when-idle     on all when nobody is at the machine, else on a few',
      'disabled      not now',
      `a number of CPUs, up to ${draft.findings.machine.cpus}, or both: when-idle 1`,
    ],
    proposed: `${policy.proposed} ${cpus.proposed}`,
    reason: `${policy.reason}; ${cpus.reason}`,
    take(answer) {
      const more: Record<string, SettingValue> = {}
      for (const word of words(answer))
        if (/^\d+$/.test(word)) more['worker.cpus'] = Number(word)
        else more['worker.policy'] = word
      const policyWord = more['worker.policy']
      const count = more['worker.cpus']
      const has = draft.findings.machine.cpus
      if (typeof policyWord === 'string' && !WORKER_POLICIES.some((name) => name === policyWord))
        return {
          problem: `${JSON.stringify(policyWord)} is neither a number nor one of ${WORKER_POLICIES.join(', ')}`,
        }
      if (typeof count === 'number' && (count < 1 || count > has))
        return {
          problem: `${count} is not from 1 to ${has}, which is all of this machine; "disabled" is none`,
        }
      return withExplicitSettings(draft, YOU, more)
    },
  }
}

const askVms: MakeQuestion = (draft) => {
  const { walls, vmLack } = draft.findings.machine
  if (isSaid(draft, 'worker.vm', 'worker.isolation') || !isWorker(draft)) return undefined
  if (walls.method === 'none') return undefined
  return {
    title: 'Should it run builds in virtual machines?',
    choices: [
      'no    all builds share the kernel of this machine',
      'yes   also those that ask for one: untrusted code, root, another kernel',
      'only  no other builds',
    ],
    proposed: 'no',
    reason: vmLack ?? 'QEMU and a kernel are installed, but few builds need them',
    take(answer) {
      if (/^no?$/.test(answer)) return draft
      if (/^y(?:es)?$/.test(answer)) return withExplicitSettings(draft, YOU, { 'worker.vm': true })
      if (answer === 'only') return withExplicitSettings(draft, YOU, { 'worker.isolation': 'vm' })
      return { problem: `${JSON.stringify(answer)} is none of no, yes, only` }
    },
  }
}

const askStore: MakeQuestion = (draft, places) => {
  if (isSaid(draft, 'node.data', 'store.quota')) return undefined
  const quota = proposed(draft, 'store.quota')
  return {
    title: 'How big may its store become, and where is it?',
    choices: [
      'SIZE     such as "50 GiB", or none for no limit but the free disk',
      'PATH     the data directory of the node',
      'or both: 50 GiB at /srv/mesh',
    ],
    proposed: `${quota.proposed} at ${places.data}`,
    reason: quota.reason,
    take(answer) {
      const [, size, path] =
        /^(none|[\d.]+ ?[A-Za-z]+)?(?:\s*(?:\bat\s+)?([~/].*))?$/.exec(answer) ?? []
      if (size === undefined && path === undefined)
        return {
          problem: `${JSON.stringify(answer)} is neither a size such as "50 GiB" nor a path`,
        }
      if (size !== undefined && size !== 'none' && parseSize(size) === undefined)
        return { problem: `${JSON.stringify(size)} is no size: write it in MiB, GiB or TiB` }
      return withExplicitSettings(draft, YOU, {
        ...(size === undefined ? {} : { 'store.quota': size }),
        ...(path === undefined ? {} : { 'node.data': absolute(path, places) }),
      })
    },
  }
}

/** Returns the questions in order. `isKindSet` means that the job kind was already given. */
export const questions = (options: { readonly isKindSet: boolean }): readonly MakeQuestion[] => [
  askPlace,
  askRoles,
  askJobs(options.isKindSet),
  askBuilds,
  askStore,
  askVms,
]

const isSaid = (draft: ConfigDraft, ...settings: readonly string[]): boolean =>
  settings.some((setting) => draft.said.has(setting))

const words = (answer: string): string[] => answer.split(/[\s,]+/).filter((word) => word !== '')

function proposed(
  draft: ConfigDraft,
  setting: string,
): { readonly proposed: string; readonly reason: string } {
  const proposal = proposedSettingsOf(draft).find((candidate) => candidate.setting === setting)
  if (proposal === undefined) throw new Error(`nothing is proposed for ${setting}`)
  return { proposed: [proposal.value].flat().join(', '), reason: proposal.reason }
}

function absolute(path: string, { cwd, home }: WizardDirectories): string {
  if (path === '~' || path.startsWith('~/')) return join(home, path.slice(1))
  return isAbsolute(path) ? resolve(path) : resolve(cwd, path)
}
