/** Converts a Remote Execution API action to a derivation. Equal actions become one job, regardless of the client. */
import { escapeForEnvCommand } from '../../base/env-command.ts'
import { MeshError } from '../../base/errors.ts'
import { shellQuote } from '../../base/quote.ts'
import {
  ARG_BYTES_MAX,
  ARGS_MAX,
  DEFAULT_LIMITS,
  type Derivation,
  type InputRef,
} from '../../wire/jobs/derivation.ts'
import { inVirtualMachine } from '../../wire/jobs/field-guards.ts'
import type { BlobRef } from '../../wire/core/digest.ts'
import type { ImageView } from '../../wire/images/images.ts'
import { Message } from '../grpc/protobuf.ts'
import type { DeclaredOutputs } from './action-result.ts'
import {
  ACTION_SCRIPT,
  declaredOutputsText,
  MANY_OUTPUTS_SCRIPT,
  outputArguments,
} from './action-script.ts'
import { checkAscii } from './ascii-only.ts'
import type { CasBackend } from './blob-methods.ts'
import { MissingBlobsError, type InputRootConverter } from './input-roots.ts'
import { parseRef, blobRefOfDigest } from './messages.ts'
import { containerImageOf, kernelImageOf, platformRequirements } from './platform.ts'
import { readStoredMessage } from './stored-blobs.ts'
import { outputGroupsOf, segmentsOf, workingTree } from './working-tree.ts'
import { unsupportedPropertiesError } from './node-properties.ts'
import { ACTION_DIGEST_ENV_VAR } from '../../wire/jobs/remote-action.ts'
import * as proto from './fields.ts'

/** Beyond these numbers of words, the outputs, or the environment and the command, go into a file. */
const OUTPUT_WORDS_MAX = 1_000
const COMMAND_WORDS_MAX = ARGS_MAX - OUTPUT_WORDS_MAX - 16
const LONG_COMMAND = '/build/in/command'

/** The Please build system marks binary targets with this variable, and expects their outputs to be executable. */
const OF_PROGRAMS = '_BINARY=true'

/** Variable that makes a `do_not_cache` job's key unique, because the API forbids merging such actions. */
const UNSHARED_VARIABLE = 'mesh_unshared'

/** Default timeout. Clients set one only for tests; they watch other actions, and abandoned ones are cancelled. */
const TIMEOUT_MS = 24 * 60 * 60_000

/** Source location shown for an action. It omits the digest, which would expose the inputs to `mesh why` users. */
const WHERE = 'exec_properties of the action'

/** Returns the action that a derivation came from, to resume its operation after a restart. */
export function actionOf({ env }: Derivation): BlobRef | undefined {
  const [hash, size] = env[ACTION_DIGEST_ENV_VAR]?.split('/') ?? []
  return hash === undefined ? undefined : parseRef(hash, Number(size))
}

export interface ActionDerivation extends DeclaredOutputs {
  readonly derivation: Derivation
  /** False if the action sets `do_not_cache`. */
  readonly isCacheable: boolean
  /** The action names an image without a digest, so the name may stand for another image later. */
  readonly hasMovableImage: boolean
  /** The input files that were left on the workers that built them. */
  readonly deferred: readonly BlobRef[]
}

interface Deps extends Pick<CasBackend, 'store'> {
  readonly roots: InputRootConverter
  /** Default system for actions that specify none. */
  readonly system: string
}

/** Converts the action `ref`. Throws MissingBlobsError, or MESH0210 for an invalid or unsupported action. */
export async function derivationOf(
  deps: Deps,
  ref: BlobRef,
  {
    name,
    isFresh,
    hasDirectories,
    isAsciiOnly,
    imageNamed,
  }: {
    readonly name: string
    readonly isFresh: boolean
    /** Whether output directories are created before the action starts. */
    readonly hasDirectories: boolean
    readonly isAsciiOnly: boolean
    /** Resolves an image name, choosing the platform for `system`. Throws MESH0210 if there is no such image. */
    readonly imageNamed: (
      name: string,
      system: string,
    ) => Promise<Pick<ImageView, 'digest' | 'size' | 'system' | 'env'>>
  },
): Promise<ActionDerivation> {
  const { roots, system } = deps
  const action = await readMessage(deps, ref)
  const command = await readMessage(deps, blobRefOfDigest(action.get(proto.ACTION.commandDigest)))
  const directory = segmentsOf(command.get(proto.COMMAND.workingDirectory)).join('/')
  const paths = command.get(proto.COMMAND.outputPaths)
  const isTyped = paths.length === 0
  const directories = command.get(proto.COMMAND.outputDirectories)
  const typed = [...command.get(proto.COMMAND.outputFiles), ...directories]
  const outputs = [...new Set(isTyped ? typed : paths)].toSorted()
  checkCommand(command)
  const inputRoot = blobRefOfDigest(action.get(proto.ACTION.inputRootDigest))
  const [root, deferred] = await Promise.all([
    roots.entryOf(inputRoot, { isAsciiOnly }),
    roots.deferredIn(inputRoot),
  ])
  const inputs = await workingTree(roots, root, {
    directory,
    outputs,
    made: hasDirectories ? directories : [],
  })
  const kept = outputArguments(outputGroupsOf(outputs, directory))
  const environment = command
    .get(proto.COMMAND.environmentVariables)
    .map(
      (variable) =>
        `${variable.get(proto.COMMAND_ENVIRONMENT_VARIABLE.name)}=${variable.get(proto.COMMAND_ENVIRONMENT_VARIABLE.value)}`,
    )
  const commandWords = command.get(proto.COMMAND.arguments)
  if (isAsciiOnly) checkAscii([directory, ...outputs, ...environment, ...commandWords])
  // Before API version 2.2, the platform is in the command.
  const platform = [action.get(proto.ACTION.platform), command.get(proto.COMMAND.platform)].find(
    (one) => one !== undefined && one.encoded.byteLength > 0,
  )
  const imageName = containerImageOf(platform)
  const image =
    imageName === undefined
      ? undefined
      : await imageNamed(imageName, platformRequirements(platform, system).system)
  const words = [
    ...Object.entries(image?.env ?? {}).map(([variable, value]) => `${variable}=${value}`),
    ...environment,
    ...escapeForEnvCommand(commandWords),
  ]
  const script = await scriptCallOf(deps, directory, kept, words)
  const isForAny = image === undefined || image.system === 'any'
  const timeoutMs = millisecondsOf(action.get(proto.ACTION.timeout)) || TIMEOUT_MS
  const asked = platformRequirements(platform, isForAny ? system : image.system)
  const kernelName = kernelImageOf(platform)
  const kernel =
    kernelName === undefined ? {} : { kernel: inputOf(await imageNamed(kernelName, asked.system)) }
  const wanted = asked.vm ? inVirtualMachine(asked, { ...asked.vm, ...kernel }) : asked
  const format = command.get(proto.COMMAND.outputDirectoryFormat)
  const isCacheable = !action.get(proto.ACTION.doNotCache)
  return {
    isCacheable,
    deferred,
    hasMovableImage: [imageName, kernelName].some(
      (one) => one !== undefined && !/@sha256:[0-9a-f]{64}$/.test(one),
    ),
    hasDirectoryBlobs:
      format === proto.COMMAND_OUTPUT_DIRECTORY_FORMAT.directoryOnly ||
      format === proto.COMMAND_OUTPUT_DIRECTORY_FORMAT.treeAndDirectory,
    directory,
    outputs,
    isTyped,
    isAsciiOnly,
    arePrograms: environment.includes(OF_PROGRAMS),
    inputs: root,
    derivation: {
      name,
      builder: '/bin/sh',
      args: script.args,
      inputs: { inputs: { kind: 'entry', entry: inputs }, ...script.inputs },
      outputs: ['out'],
      hosts: [],
      variants: [],
      sealed: true,
      tools: [],
      ...wanted,
      env: {
        ...wanted.env,
        [ACTION_DIGEST_ENV_VAR]: `${ref.digest}/${ref.size}`,
        ...(isCacheable ? {} : { [UNSHARED_VARIABLE]: name }),
      },
      ...(image === undefined ? {} : { image: [inputOf(image)] }),
      where: WHERE,
      run: {
        ...DEFAULT_LIMITS,
        timeoutMs,
        // No silence timeout: the action's output goes to files until it ends.
        maxSilentMs: timeoutMs,
        // Keep the build directory on failure, since the client also gets the outputs of a failed action.
        keepFailed: true,
        ...(isFresh || !isCacheable ? { cache: false } : {}),
      },
    },
  }
}

const inputOf = ({ digest, size }: BlobRef): InputRef => ({
  kind: 'entry',
  entry: { kind: 'dir', digest, size },
})

/** Throws MESH0210 if the command is invalid or uses an unsupported feature. */
function checkCommand(command: Message): void {
  const properties = command.get(proto.COMMAND.outputNodeProperties)
  if (properties.length > 0) throw unsupportedPropertiesError('output_node_properties', properties)
  if (command.get(proto.COMMAND.arguments).length === 0)
    throw new MeshError('MESH0210', 'arguments of the command is empty: it has no program to run')
  for (const variable of command.get(proto.COMMAND.environmentVariables)) {
    const name = variable.get(proto.COMMAND_ENVIRONMENT_VARIABLE.name)
    if (name === '' || name.includes('='))
      throw new MeshError(
        'MESH0210',
        `environment_variables has the name ${JSON.stringify(name)}, which no variable can have`,
      )
  }
}

const fitAsArguments = (words: readonly string[], countMax: number): boolean =>
  words.length <= countMax &&
  words.reduce((sum, word) => sum + Buffer.byteLength(word), 0) < ARG_BYTES_MAX

/** Returns the arguments of the shell. Long lists become input files, since leases and the journal hold all arguments. */
async function scriptCallOf(
  { store }: Deps,
  directory: string,
  outputs: readonly string[],
  command: readonly string[],
): Promise<Pick<Derivation, 'args' | 'inputs'>> {
  const bad = [...outputs, ...command].find(
    (word) => word.includes('\0') || Buffer.byteLength(word) >= ARG_BYTES_MAX,
  )
  if (bad !== undefined)
    throw new MeshError(
      'MESH0210',
      `an argument, variable or output has ${Buffer.byteLength(bad)} bytes; Linux takes fewer than ${ARG_BYTES_MAX}, and no NUL`,
      { hints: ['pass it in a file'] },
    )
  const fileOf = async (text: string): Promise<InputRef> => ({
    kind: 'entry',
    entry: { kind: 'file', ...(await store.put(Buffer.from(text))), executable: false },
  })
  const areMany = !fitAsArguments(outputs, OUTPUT_WORDS_MAX)
  const isLong = !fitAsArguments(command, COMMAND_WORDS_MAX)
  return {
    args: [
      ...['-c', areMany ? MANY_OUTPUTS_SCRIPT : ACTION_SCRIPT, 'action', directory],
      ...(areMany ? ['0'] : [String(outputs.length), ...outputs]),
      ...(isLong ? ['/bin/sh', LONG_COMMAND] : command),
    ],
    inputs: {
      ...(areMany && { declared: await fileOf(declaredOutputsText(outputs)) }),
      ...(isLong && {
        command: await fileOf(`exec env -i -- ${command.map(shellQuote).join(' ')}\n`),
      }),
    },
  }
}

async function readMessage({ store }: Deps, ref: BlobRef): Promise<Message> {
  const bytes = await readStoredMessage(store, ref)
  if (bytes === undefined) throw new MissingBlobsError([ref])
  return new Message(bytes)
}

const millisecondsOf = (duration: Message | undefined): number =>
  duration === undefined
    ? 0
    : duration.get(proto.DURATION.seconds) * 1000 +
      Math.ceil(duration.get(proto.DURATION.nanos) / 1e6)
