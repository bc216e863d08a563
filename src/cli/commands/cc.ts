/**
 * `mesh cc`: a compiler as before, whose work is done by the mesh. Sources are preprocessed here and compiled there, so
 * that neither headers nor directories have to be the same on both machines.
 *
 * The command never fails because of the mesh: what that cannot do, or what fails there, is compiled here.
 */
import { accessSync, constants, lstatSync, readFileSync, statSync } from 'node:fs'
import { rename, rm } from 'node:fs/promises'
import { basename, dirname, join, resolve } from 'node:path'
import { MeshError, messageOf } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { collectBytes } from '../../io/async/collect-bytes.ts'
import { materialize } from '../../files/materialize.ts'
import { PRIORITY_DEFAULT, RequestView, type WaitClass } from '../../wire/api.ts'
import { DEFAULT_LIMITS, DEFAULT_NEEDS, type Derivation } from '../../wire/derivation.ts'
import { sha256 } from '../../wire/digest.ts'
import { DerivationName } from '../../wire/names.ts'
import type { Entry } from '../../wire/tree.ts'
import { openClient, type Client } from '../client/client.ts'
import type { Arguments } from '../invocation/command.ts'
import { compilationOf, placesOf, type Compilation } from '../compile/compilation.ts'
import {
  compilerOf,
  isMadeBy,
  isOwnScript,
  nameInImage,
  checkOf,
  EXIT_OTHER_COMPILER,
} from '../compile/compiler-name.ts'
import { runCompiler } from '../compile/run-compiler.ts'
import { isRereadable, isSelfContained, steeringVariable } from '../compile/stays-here.ts'
import { isStrict, warningsOf, withoutErrors } from '../compile/warnings.ts'
import { withoutModules } from '../compile/without-modules.ts'
import type { Context } from '../invocation/context.ts'
import { imageOf } from '../image/name-image.ts'
import { inImages } from '../image/in-images.ts'
import { cancelOnInterrupt, followRequest, submitGraph, thisSystem } from '../submit/submission.ts'
import { Upload } from '../upload/upload.ts'
import { checkedBytes } from '../../files/checked-bytes.ts'

const EXIT_INTERRUPTED = 130
/** A source that no machine has begun after this is compiled here. */
const WAIT_MS = 60_000
/**
 * Scripts find out what a compiler can do with sources of a few lines, and some of them take whatever it prints for a
 * failure. Such a source is compiled sooner than it reaches the mesh, unless its headers are large.
 */
const TRIAL_BYTES_MAX = 1024
const TRIAL_PREPROCESSED_BYTES_MAX = 128 * 1024
/** Programs that run a compiler themselves, and so have to be told of the mesh. */
const CACHE = /(?:^|\/)s?ccache$/
/** Reasons to wait that no end of another job cures. A machine that sleeps may be woken by what waits for it. */
const NOT_SOON: ReadonlySet<WaitClass> = new Set(['away', 'drain', 'quarantined', 'refused'])
const WARNINGS_BYTES_MAX = 1024 * 1024

/** Warnings are an output of their own, since few compilations have any: the log would have to be read each time. */
const SCRIPT =
  '"$@" -o "$out" source.i 2>"$messages" || { code=$?; cat "$messages" >&2; exit $code; }'
/** Before it: a compiler that has another place there is found by its name. */
const FIND = 'cc=$1; shift; [ -x "$cc" ] || cc=${cc##*/}; set -- "$cc" "$@"; '
const NO_ROOT = 'the root cannot be reached'
const TAKES_COMPILER = 'mesh image capture takes this one along, for mesh cc --image'

/** Why the compiler has to run here; without a text the user need not know. */
class CompiledHere extends Error {}
/** The reason is one of the mesh or of the compiler, and so the same for all sources. */
class AllCompiledHere extends CompiledHere {}
/** Errors of the mesh as a whole: its daemon, its root, its members, and its nodes that could compile. */
const OF_ALL = /^MESH0(?:1\d\d|30[123]|605)$/

export async function cc(context: Context, args: Arguments): Promise<number> {
  const words = args.operands
  const [program = '', ...rest] = words
  const isCache = CACHE.test(program)
  const told = withoutModules(isCache ? rest : words, context.cwd)
  const compilation = compilationOf(told, context.cwd)
  if (compilation === undefined) return await context.become(words)
  try {
    if (isCache)
      throw new AllCompiledHere(
        `${program} has to come first, and takes mesh cc as a script; see docs/compilers.md`,
      )
    return await compile(context, args, compilation)
  } catch (error) {
    const [reason = ''] = messageOf(error).split('\n')
    const [hint] = error instanceof MeshError ? error.hints : []
    const line = hint === undefined ? reason : `${reason} (${hint})`
    const isOfAll =
      error instanceof AllCompiledHere || (error instanceof MeshError && OF_ALL.test(error.code))
    const isTold = line !== '' && !isTrial(context, compilation)
    if (isTold && (!isOfAll || context.isDue?.(line) !== false))
      await context.stderr.write(`mesh cc: compiled here: ${line}\n`)
    return await context.become(words)
  }
}

async function compile(
  context: Context,
  args: Arguments,
  compilation: Compilation,
): Promise<number> {
  if (!isReplaceable(compilation, context.cwd)) throw new CompiledHere()
  if (![compilation.source, ...compilation.forced].every((path) => isRereadable(path, context.cwd)))
    throw new CompiledHere()
  const variable = steeringVariable(context.env)
  if (variable !== undefined)
    throw new AllCompiledHere(`${variable} is set, which changes what the compiler does`)
  const preprocessed = await runCompiler(context, compilation.preprocess)
  // The compiler tells what is wrong with the source.
  if (preprocessed === undefined) throw new CompiledHere()
  const { output: source, messages: warnings } = preprocessed
  if (source.byteLength < TRIAL_PREPROCESSED_BYTES_MAX && isTrial(context, compilation))
    throw new CompiledHere()
  if (!isSelfContained(source)) throw new CompiledHere()
  const [program = '', ...options] = compilation.compile
  // An image has it at the same place, so that nothing else is taken for it.
  const isInImage = args.flag('image')
  const isPlaced = isInImage && nameInImage(program, context).includes('/')
  if (!isPlaced && isOwnScript(program, context))
    throw new AllCompiledHere(
      `${program} is a script, which may add options: name the compiler itself, or have this one by its path in an image`,
    )
  const found = await compilerOf(context, program)
  const compiler = found.name
  // An image is named by its contents. The compiler of a worker has to be compared with this one.
  const before = isInImage ? '' : FIND + checkOf(found)
  using client = await openClient(context, args)
  const upload = new Upload()
  const digest = sha256(source)
  upload.addBytes(digest, source)
  const images = await Promise.all(args.all('image').map((name) => imageOf(client, name)))
  const entry = { kind: 'file', digest, size: source.byteLength, executable: false } as const
  const derivation = inImages(
    {
      ...derivationOf(compilation.object, [
        ...['-c', before + SCRIPT, 'mesh-cc'],
        isInImage ? nameInImage(program, context) : program,
        ...(isStrict(compilation) ? withoutErrors(options) : options),
        ...placesOf(compilation, { compiler, cwd: context.cwd }),
      ]),
      // By this ending clang knows that the name of the source is in its first line.
      inputs: { 'source.i': { kind: 'entry', entry } },
      // An image has its own programs, which nobody has to look for.
      tools: images.length > 0 ? [] : [basename(program)],
    },
    images,
    true,
  )
  const nothing = (): void => undefined
  const { id, accepted } = await submitGraph(
    { client, context, upload },
    {
      graph: { v: 1, name: derivation.name, derivations: [derivation], wanted: [derivation.name] },
      priority: PRIORITY_DEFAULT,
      keepGoing: false,
      // This machine can do it too.
      noWait: true,
      waitLimitMs: WAIT_MS,
      takesCopy: true,
    },
    nothing,
  )
  const leave = async (reason: string): Promise<never> => {
    await client.send(RequestView, 'POST', `/api/requests/${id}/cancel`)
    throw new AllCompiledHere(reason)
  }
  if (accepted === 'local') await leave(NO_ROOT)
  using interrupts = cancelOnInterrupt({ client, context }, id, {
    onNotice: nothing,
    exit: EXIT_INTERRUPTED,
  })
  const ended = await followRequest(client, id, {
    async onEvent(event) {
      // A cancellation would wait for the root too.
      if (event.type === 'notice' && event.root === 'lost') throw new AllCompiledHere(NO_ROOT)
      if (event.type === 'job' && NOT_SOON.has(event.job.why?.class ?? 'other'))
        await leave('no machine that has the compiler takes work now; see mesh nodes')
    },
    onNotice: nothing,
    signal: context.gone ?? new AbortController().signal,
  })
  if (interrupts.count > 0) return EXIT_INTERRUPTED
  if (ended?.state !== 'done') throw failureOf(ended, compiler)
  const { out, messages } = ended.outputs[derivation.name] ?? {}
  const reported = await textOf(client, messages)
  const shown =
    reported === '' && !isStrict(compilation)
      ? warnings
      : await warningsOf(context, { compilation, compiler, reported })
  if (shown === undefined) throw new CompiledHere()
  // Only now: make would take the object of a compile that has failed for up to date.
  await bring(context, client, { compilation, compiler, out })
  if (shown.byteLength > 0) await context.stderr.write(shown)
  return 0
}

function isTrial({ cwd, stderr }: Context, { source }: Compilation): boolean {
  const size = statSync(resolve(cwd, source), { throwIfNoEntry: false })?.size
  return !stderr.isTty && size !== undefined && size < TRIAL_BYTES_MAX
}

function derivationOf(object: string, args: readonly string[]): Derivation {
  const name = basename(object).replaceAll(/[^A-Za-z0-9_.+-]/g, '_')
  return {
    name: DerivationName.safeParse(name).success ? name : 'object',
    builder: '/bin/sh',
    args: [...args],
    env: {},
    inputs: {},
    outputs: ['messages', 'out'],
    system: thisSystem(),
    hosts: [],
    variants: [],
    network: false,
    sealed: true,
    tools: [],
    needs: DEFAULT_NEEDS,
    run: DEFAULT_LIMITS,
  }
}

const otherCompiler = (compiler: string): CompiledHere =>
  new AllCompiledHere(
    `the mesh has another compiler than this machine (${compiler}); ${TAKES_COMPILER}`,
  )

/** Without a text where the compiler has failed there: it fails here too, and says why. */
function failureOf(ended: RequestView | undefined, compiler: string): CompiledHere {
  const [failure] = ended?.failures ?? []
  if (failure === undefined) return new CompiledHere('the request has not ended')
  const { code, message } = failure
  if (code === 'MESH0401' && message.startsWith(`exit ${EXIT_OTHER_COMPILER}`))
    return otherCompiler(compiler)
  // With 126 and 127 a shell says that it has not begun.
  if (code === 'MESH0401' && !/^exit 12[67]\b/.test(message)) return new CompiledHere()
  const reason = `${code}: ${message}${code === 'MESH0301' ? `; ${TAKES_COMPILER}` : ''}`
  return OF_ALL.test(code) ? new AllCompiledHere(reason) : new CompiledHere(reason)
}

/**
 * The compiler writes through a link, and into a file whose directory is closed. It says what is wrong with a directory,
 * and with an object that is the source.
 */
function isReplaceable(compilation: Compilation, cwd: string): boolean {
  const object = resolve(cwd, compilation.object)
  const there = lstatSync(object, { throwIfNoEntry: false })
  if (there !== undefined) {
    const source = statSync(resolve(cwd, compilation.source), { throwIfNoEntry: false })
    if (!there.isFile() || (there.ino === source?.ino && there.dev === source.dev)) return false
  }
  try {
    accessSync(dirname(object), constants.W_OK)
    return true
  } catch {
    return false
  }
}

/** The messages that the compiler has printed on the worker. */
async function textOf(client: Client, messages: Entry | undefined): Promise<string> {
  if (messages?.kind !== 'file' || messages.size === 0) return ''
  return Buffer.from(
    await collectBytes(checkedBytes(client.blob(messages), messages), WARNINGS_BYTES_MAX),
  ).toString()
}

/** Puts the object to its place. */
async function bring(
  context: Context,
  client: Client,
  {
    compilation,
    compiler,
    out,
  }: {
    readonly compilation: Compilation
    readonly compiler: string
    readonly out: Entry | undefined
  },
): Promise<void> {
  if (out?.kind !== 'file') throw new CompiledHere('the mesh gave no object')
  const object = resolve(context.cwd, compilation.object)
  const beside = join(dirname(object), `.${randomId(context.random, 'mesh')}`)
  try {
    await materialize(client.blob, out, beside)
    if (!isMadeBy(readFileSync(beside), compiler)) throw otherCompiler(compiler)
    await rename(beside, object)
  } finally {
    await rm(beside, { force: true })
  }
}
