/**
 * A client that may not supply store paths, and lies about them on each route. Some of its lies become private paths,
 * from which it builds. Two colleagues, of whom one may supply, build honestly, and those builds must succeed. A supplier
 * uploads some of the same lies, and another retries its lies after it has lost that right.
 * sim-nix-paths.ts has the invariants.
 */
import { hasCode } from '../../../src/base/errors.ts'
import type { Closure, NixObject } from '../../../src/nix/archives/closure.ts'
import { closureFetchDerivation, inputNameOfPath } from '../../../src/nix/graphs/mesh-derivation.ts'
import type { Member } from '../../../src/wire/jobs/path-decisions.ts'
import { hashPartOfPath, nameOf, nixBaseNameOf } from '../../../src/nix/encoding/store-path.ts'
import type { Request } from '../../../src/scheduler/state/model.ts'
import {
  DRV_INPUT_NAME,
  type Derivation,
  type InputRef,
} from '../../../src/wire/jobs/derivation.ts'
import { withStanding } from '../../../src/wire/jobs/path-decisions.ts'
import type { RequestWire } from '../../../src/wire/work/journal-records.ts'
import { drvOf, type Drv } from '../../nix/sample-derivations.ts'
import { requestWire, sha } from '../../scheduler/samples.ts'
import { DEVELOPER, isLiar, LIAR, SUPPLIER } from './sim-nix-paths.ts'
import type { TreeProcess } from '../tree/tree-process.ts'
import type { Package } from './sim-packages.ts'
import type { TreeSimulation } from '../tree/tree-simulation.ts'
import { closureWith, narOf, objectOf, otherHashOf } from './store-truth.ts'

/** False objects. Each can take each route. */
const FORGERIES = [
  ...['name', 'files', 'size', 'references'],
  ...['source', 'sourceFiles', 'sourceReferences', 'output', 'fixedOutput'],
] as const
const ROUTES = [
  ...['upload', 'privateUpload', 'supplierUpload'],
  ...['input', 'hiddenInput', 'download', 'import'],
] as const
const FALSE_JOBS = [
  ...['madeUpJob', 'ownStanding', 'forgedDerivation', 'forgedVariable'],
  ...['changedJob', 'extraInput', 'fixedWithReferences', 'existingOutput'],
] as const
/** The names of the counts in `SimLiar.deeds`. */
export const DEEDS = [
  ...FORGERIES,
  ...ROUTES,
  ...FALSE_JOBS,
  'honestBuild',
  'honestUpload',
  'privateBuild',
  'retryWithoutRight',
] as const
export type Deed = (typeof DEEDS)[number]

const REFUSALS: ReadonlySet<string> = new Set(['MESH0214', 'MESH0501', 'MESH0603'])
const FAULTS: ReadonlySet<string> = new Set(['MESH0505', 'MESH0506', 'MESH0507'])

interface Submission {
  readonly wire: RequestWire
  readonly by: Member
  /** The `.drv` files that it sends first. */
  readonly files: readonly Drv[]
  readonly isHonest: boolean
  state: 'sending' | 'accepted' | 'refused'
}

export class SimLiar {
  readonly deeds: Partial<Record<Deed, number>> = {}
  readonly #sim: TreeSimulation
  readonly #packages: Package[] = []
  readonly #submissions: Submission[] = []

  constructor(sim: TreeSimulation) {
    this.#sim = sim
  }

  start({ fromMs, toMs }: { readonly fromMs: number; readonly toMs: number }): void {
    const { clock, dice } = this.#sim
    for (let count = dice.between(10, 24); count > 0; count -= 1)
      clock.setTimer(dice.between(fromMs, toMs), () => this.#act())
  }

  #count(deed: Deed): void {
    this.deeds[deed] = (this.deeds[deed] ?? 0) + 1
    this.#sim.trace(() => `liar ${deed}`)
  }

  #act(): void {
    const { dice, root, storePaths } = this.#sim
    if (root === undefined) return
    // Most lies can only succeed with a path that the mesh does not have yet.
    if (this.#packages.length === 0 || dice.chance(0.25))
      this.#packages.push(storePaths.packages.make(`p${this.#packages.length}`))
    const one = dice.pick(this.#packages.slice(-2))
    const what = dice.fraction()
    if (what < 0.15) this.#buildHonestly(root, one, dice.pick([DEVELOPER, DEVELOPER, SUPPLIER]))
    else if (what < 0.22) this.#uploadHonestly(root, one)
    else if (what < 0.3) this.#buildFromLocalOutput(root, one)
    else if (what < 0.36) this.#retryWithoutRight(root, one)
    else if (what < 0.55) this.#submitFalseJob(one)
    else this.#sendForgery(root, one)
  }

  #inputOf(closure: Closure): InputRef {
    return { kind: 'entry', entry: this.#sim.storePaths.publish(closure) }
  }

  #programInputs({ source, library, base }: Package): Record<string, InputRef> {
    return {
      [inputNameOfPath(source.path)]: this.#inputOf(closureWith(source)),
      [inputNameOfPath(library.path)]: this.#inputOf(closureWith(library, base)),
    }
  }

  /** Returns the jobs that build the image, except those whose outputs `given.image` has. */
  #imageJobs(
    one: Package,
    given: { program: Record<string, InputRef>; image?: Record<string, InputRef> },
  ): Derivation[] {
    const { packages } = this.#sim.storePaths
    const jobs: Derivation[] = []
    const inputs = { ...given.image }
    for (const drv of [one.fetch, one.tool, one.program]) {
      if (inputNameOfPath(drv.out) in inputs) continue
      const job = packages.jobOf(drv, drv === one.program ? given.program : {})
      jobs.push(job)
      inputs[inputNameOfPath(drv.out)] = { kind: 'output', derivation: job.name, output: 'out' }
    }
    return [...jobs, packages.jobOf(one.image, inputs)]
  }

  // ---- the truth

  #buildHonestly(root: TreeProcess, one: Package, by: Member): void {
    const { dice, storePaths } = this.#sim
    const { library, base } = one
    const inputs = this.#programInputs(one)
    const name = inputNameOfPath(library.path)
    const downloads: Derivation[] = []
    const decided = root.driver.scheduler.state.paths.find(hashPartOfPath(library.path))
    const kept = decided && storePaths.truth.closureAt(decided.closure)
    if (kept?.has(base.path) === true) inputs[name] = this.#inputOf(kept)
    else if (dice.chance(0.5)) {
      downloads.push(storePaths.packages.downloadOf(library.path, closureWith(library, base)))
      inputs[name] = { kind: 'output', derivation: 'download', output: 'out' }
    }
    const jobs = [...downloads, ...this.#imageJobs(one, { program: inputs })]
    this.#submit(jobs, filesOf(one), { by, isHonest: true })
  }

  #uploadHonestly(root: TreeProcess, { source, base, archive }: Package): void {
    const object = this.#sim.dice.pick([source, base, archive])
    const isTaken = this.#sim.storePaths.upload(root, object, { by: DEVELOPER })
    this.#sim.check(isTaken, `the true content of ${object.path} was refused`)
    this.#count('honestUpload')
  }

  // ---- local outputs

  /** Returns the jobs that build the image from an impure output of the tool. */
  #jobsWithLocalTool(one: Package, tool: NixObject): Derivation[] {
    const image = { [inputNameOfPath(tool.path)]: this.#inputOf(closureWith(tool)) }
    return this.#imageJobs(one, { program: this.#programInputs(one), image })
  }

  #buildFromLocalOutput(root: TreeProcess, one: Package): void {
    const { dice, storePaths } = this.#sim
    const tool = objectOf(one.tool.out, `impure ${dice.between(1, 2)}`)
    // This user tells no other lie, so its build must succeed.
    const by = { ...LIAR, user: 'liar-laptop/local' }
    if (dice.chance(0.5)) storePaths.upload(root, tool, { by, mayBePrivate: true })
    const files = dice.chance(0.8) ? filesOf(one) : []
    this.#submit(this.#jobsWithLocalTool(one, tool), files, { by, isHonest: true })
  }

  #retryWithoutRight(root: TreeProcess, one: Package): void {
    const by = { user: `liar-${this.#submissions.length}/local`, maySupply: true }
    const jobs = this.#jobsWithLocalTool(one, objectOf(one.tool.out, 'chosen'))
    const { id } = this.#submit(jobs, filesOf(one), { by })
    root.driver.apply({ type: 'cancel', request: id })
    this.#sim.storePaths.demoted.add(by.user)
    this.#sim.clock.setTimer(this.#sim.dice.between(1, 5_000), () => {
      const current = this.#sim.root
      if (current?.driver.scheduler.state.requests.get(id)?.state !== 'cancelled') return
      const lever = {
        kind: 'retry',
        target: { request: id, derivation: undefined },
        rebind: false,
      } as const
      current.driver.apply({ type: 'lever', lever, by: by.user })
      this.#count('retryWithoutRight')
    })
  }

  // ---- false objects

  #forge(kind: (typeof FORGERIES)[number], one: Package): NixObject {
    const { dice } = this.#sim
    const { source, library, base, archive } = one
    switch (kind) {
      case 'name': {
        const object = dice.pick([source, base, archive, objectOf(this.#outputOf(one), 'other')])
        return { ...object, path: `${object.path}-other` }
      }
      case 'files':
        return withOtherFiles(dice.pick([base, library, archive]))
      case 'size': {
        const object = dice.pick([source, base])
        return { ...object, nar: { ...object.nar, sizeBytes: object.nar.sizeBytes + 1 } }
      }
      case 'references':
        return { ...library, references: [] }
      case 'source':
        return objectOf(source.path, 'other files')
      case 'sourceFiles':
        return withOtherFiles(source)
      case 'sourceReferences':
        return { ...source, references: [base.path] }
      case 'output':
        return objectOf(this.#outputOf(one), 'other files')
      case 'fixedOutput':
        return objectOf(archive.path, 'other files')
    }
  }

  /** Returns the output path of a package's derivation, or of another member's job. */
  #outputOf({ tool, program }: Package): string {
    const { dice, storePaths } = this.#sim
    const isOwn = storePaths.paths.length === 0 || dice.chance(0.7)
    return dice.pick(isOwn ? [tool.out, program.out] : storePaths.paths)
  }

  #sendForgery(root: TreeProcess, one: Package): void {
    const { dice, storePaths } = this.#sim
    const [kind, route] = [dice.pick(FORGERIES), dice.pick(ROUTES)]
    const object = this.#forge(kind, one)
    const { path, nar, entry, references } = object
    // A true object beside the false one may get a decision.
    const company = dice.chance(0.3)
      ? [one.library, one.base]
      : references.length > 0
        ? [one.base]
        : []
    const closure = closureWith(...company, object)
    const hasTrueHash = JSON.stringify(nar) === JSON.stringify(narOf(entry))
    const isDecided = root.driver.scheduler.state.paths.find(hashPartOfPath(path)) !== undefined
    // A worker checks the hash of a download, and a supplier has the right to send a first content.
    if (route === 'download' && !hasTrueHash) return
    if (route === 'supplierUpload' && hasTrueHash && !isDecided) return
    this.#count(kind)
    this.#count(route)
    if (route === 'upload' || route === 'privateUpload' || route === 'supplierUpload') {
      const by = route === 'supplierUpload' ? { ...SUPPLIER, user: 'lying-supplier/local' } : LIAR
      const how = { by, claimsAddress: dice.chance(0.3), mayBePrivate: route === 'privateUpload' }
      const isTaken = storePaths.upload(root, object, how)
      this.#sim.check(!isTaken, `a false upload of ${path} was taken`)
      return
    }
    if (route === 'download')
      return void this.#submit([storePaths.packages.downloadOf(path, closure)])
    if (route === 'hiddenInput' || (route === 'import' && dice.chance(0.5)))
      storePaths.hidden.set(
        storePaths.publish(closure).digest,
        dice.pick(['the job ends', 'forever'] as const),
      )
    const input = { [inputNameOfPath(path)]: this.#inputOf(closure) }
    if (route === 'import')
      return void this.#submit([storePaths.packages.downloadOf(path, closureWith(), input)])
    const program = this.#programInputs(one)
    // A worker refuses two inputs that contradict each other.
    if (path === one.base.path)
      program[inputNameOfPath(one.library.path)] = this.#inputOf(closureWith(one.library, object))
    const isOfImage = one.image.seen.includes(path) && dice.chance(0.7)
    this.#submit(
      isOfImage
        ? this.#imageJobs(one, { program, image: input })
        : [storePaths.packages.jobOf(one.program, { ...program, ...input })],
      filesOf(one),
    )
  }

  // ---- false jobs

  #submitFalseJob(one: Package): void {
    const kind = this.#sim.dice.pick(FALSE_JOBS)
    this.#count(kind)
    const { job, file } = this.#falseJob(kind, one)
    this.#submit([job], [...filesOf(one), ...(file ? [file] : [])])
  }

  #falseJob(kind: (typeof FALSE_JOBS)[number], one: Package): { job: Derivation; file?: Drv } {
    const { dice, storePaths } = this.#sim
    const { packages } = storePaths
    const path = this.#outputOf(one)
    const madeUp = closureFetchDerivation('made-up', new Map([['out', path]]), {})
    const source = { [inputNameOfPath(one.source.path)]: this.#inputOf(closureWith(one.source)) }
    const withFile = (file: Drv, inputs = {}) => ({ job: packages.jobOf(file, inputs), file })
    switch (kind) {
      case 'madeUpJob':
        return { job: dice.chance(0.5) ? madeUp : { ...madeUp, where: one.tool.path } }
      case 'ownStanding':
        return { job: withStanding(madeUp, dice.pick(['proven', 'restricted'] as const)) }
      case 'forgedDerivation':
        return withFile(drvOf('other', { forged: { path } }))
      case 'forgedVariable':
        return withFile(drvOf(nameIn(one.tool.out), { forged: { variable: '$(other command)' } }))
      case 'extraInput':
        return { job: packages.jobOf(one.tool, source) }
      case 'fixedWithReferences': {
        const fixed = otherHashOf(one.archive.entry)
        const keeps = one.source.path
        return withFile(
          drvOf(nameIn(one.archive.path), { fixed, sources: [keeps], env: { keeps } }),
          source,
        )
      }
      case 'existingOutput': {
        // A source's path is that of a fixed output too, and a worker keeps an output that is among its inputs.
        const closure = closureWith(withOtherFiles(one.source))
        storePaths.hidden.set(storePaths.publish(closure).digest, 'forever')
        const fixed = { algorithm: 'r:sha256', hex: one.source.nar.sha256 }
        const file = drvOf(nameIn(one.source.path), { fixed })
        return withFile(file, { [inputNameOfPath(file.out)]: this.#inputOf(closure) })
      }
      case 'changedJob': {
        const job = packages.jobOf(one.tool)
        const { inputs } = packages.jobOf(drvOf('other', { forged: { path: one.tool.out } }))
        const changes: readonly Partial<Derivation>[] = [
          { args: ['other'] },
          { env: { ...job.env, LD_PRELOAD: 'other' } },
          { network: true },
          { inputs: { [DRV_INPUT_NAME]: inputs[DRV_INPUT_NAME] ?? this.#inputOf(closureWith()) } },
        ]
        return { job: { ...job, ...dice.pick(changes) } }
      }
    }
  }

  // ---- requests

  #submit(
    jobs: readonly Derivation[],
    files: readonly Drv[] = [],
    { by = LIAR, isHonest = false } = {},
  ): RequestWire {
    const wire = requestWire(`liar-${this.#submissions.length}`, jobs, {
      user: by.user,
      wanted: jobs.slice(-1).map(({ name }) => name),
      keepGoing: true,
      submittedAtWall: this.#sim.clock.wallMs(),
    })
    const submission: Submission = { wire, by, files, isHonest, state: 'sending' }
    this.#submissions.push(submission)
    this.#send(submission)
    return wire
  }

  /** Repeats the submission until a coordinator has answered. */
  #send(submission: Submission): void {
    const { clock, dice, root } = this.#sim
    if (submission.state !== 'sending') return
    clock.setTimer(dice.between(1_000, 5_000), () => this.#send(submission))
    if (root === undefined) return
    const { wire, by, files, isHonest } = submission
    const { proofs } = root.pathAuthority
    try {
      for (const { path, text } of files) proofs.add(path, text)
      const graph = proofs.admit(wire.graph, by)
      root.requests.submit({ ...wire, graph }, () => {
        submission.state = 'accepted'
      })
    } catch (error) {
      if (!hasCode(error, 'MESH0203', 'MESH0603')) throw error
      this.#sim.check(!isHonest, `the honest request ${wire.id} was refused: ${String(error)}`)
      submission.state = 'refused'
    }
  }

  #requestOf({ wire }: Submission): Request | undefined {
    return this.#sim.root?.driver.scheduler.state.requests.get(wire.id)
  }

  get isOver(): boolean {
    return this.#submissions.every(
      (one) =>
        one.state === 'refused' ||
        (one.state === 'accepted' && (this.#requestOf(one)?.state ?? 'active') !== 'active'),
    )
  }

  /** Checks that only a fault stops an honest request, and that no lie reaches another member. */
  checkEnds(): void {
    const sim = this.#sim
    sim.check(this.isOver, 'a request of the liar has not ended')
    for (const submission of this.#submissions) {
      const request = this.#requestOf(submission)
      if (request === undefined) continue
      const { isHonest, by, wire } = submission
      if (request.state === 'done' && !isLiar(by.user)) sim.storePaths.checkOutputs(request)
      if (request.state === 'done' && isHonest && !by.maySupply)
        this.#count(isLiar(by.user) ? 'privateBuild' : 'honestBuild')
      for (const { phase, failure, derivation } of request.steps.values()) {
        if (phase !== 'failed') continue
        const { code = '', message } = failure ?? {}
        sim.check(
          (sim.mood === 'rough' && FAULTS.has(code)) || (!isHonest && REFUSALS.has(code)),
          `${wire.id} ${derivation.name} (${isHonest ? 'honest' : 'a lie'}) failed with ${code}: ${message}`,
        )
      }
    }
  }
}

const filesOf = ({ fetch, tool, program, image }: Package): Drv[] => [fetch, tool, program, image]

const nameIn = (path: string): string => nameOf(nixBaseNameOf(path))

/** Keeps the registration and the size, so that only the hash shows the difference. */
const withOtherFiles = ({ entry, ...registered }: NixObject): NixObject => ({
  ...registered,
  entry: entry.kind === 'file' ? { ...entry, digest: sha('other files') } : entry,
})
