/** An action of the Remote Execution API as a derivation: equal actions are one job, whoever asks for them. */
import { envCommand } from '../../base/env-command.ts'
import { MeshError } from '../../base/errors.ts'
import { quote } from '../../base/quote.ts'
import { ARGS_MAX, DEFAULT_LIMITS, type Derivation } from '../../wire/derivation.ts'
import type { BlobRef } from '../../wire/digest.ts'
import type { Entry } from '../../wire/tree.ts'
import type { ImageView } from '../../wire/images.ts'
import { Message } from '../grpc/protobuf.ts'
import type { Wanted } from './action-result.ts'
import { ACTION_SCRIPT, COPYING_SCRIPT } from './action-script.ts'
import type { Blobs } from './blob-methods.ts'
import { MissingBlobs, type InputRoots } from './input-roots.ts'
import { ACTION, COMMAND, DURATION, PAIR, parseRef, refOf } from './messages.ts'
import { imageIn, wantedBy } from './platform.ts'
import { readStored } from './stored-blobs.ts'
import { placesOf, segmentsOf, workingTree } from './working-tree.ts'

/** Words of environment, command and outputs that one derivation may have; beyond it, the first two are in a file. */
const WORDS_MAX = ARGS_MAX - 16
const LONG_COMMAND = '/build/in/command'

/** By this variable Please names targets that are programs: where it builds them itself, it makes their files executable. */
const OF_PROGRAMS = '_BINARY=true'

/** Clients tell a time limit for tests alone. They see how long other actions take, and what they leave is ended. */
const TIMEOUT_MS = 24 * 60 * 60_000

/**
 * By what its derivation says of where it is from, an action is found again after a restart. `mesh why` names this place beside
 * what could be asked for instead.
 */
const WHERE = 'exec_properties of action '

export function actionOf({ where = '' }: Pick<Derivation, 'where'>): BlobRef | undefined {
  const [hash = '', size] = where.slice(WHERE.length).split('/')
  return where.startsWith(WHERE) ? parseRef(hash, Number(size)) : undefined
}

export interface ActionDerivation extends Wanted {
  readonly derivation: Derivation
}

interface Deps extends Pick<Blobs, 'store'> {
  readonly roots: InputRoots
  /** What builds are for that do not say it. */
  readonly system: string
}

/** Throws MissingBlobs, and MESH0210 for what cannot be run here. */
export async function derivationOf(
  deps: Deps,
  ref: BlobRef,
  {
    name,
    isFresh,
    hasDirectories,
    hasCopies,
    imageNamed,
  }: {
    readonly name: string
    readonly isFresh: boolean
    /** Whether outputs that are to be directories are there when the action begins. */
    readonly hasDirectories: boolean
    /** Whether inputs are files of the action, and no links to them. */
    readonly hasCopies: boolean
    /** Throws MESH0210 where there is none. */
    readonly imageNamed: (name: string) => Promise<Pick<ImageView, 'digest' | 'size' | 'system'>>
  },
): Promise<ActionDerivation> {
  const { roots, system } = deps
  const action = await readMessage(deps, ref)
  const command = await readMessage(deps, refOf(action.get(ACTION.command)))
  const read = (text: string): string => roots.text.read(text)
  const directory = segmentsOf(read(command.get(COMMAND.workingDirectory))).join('/')
  const paths = command.get(COMMAND.outputPaths)
  const isTyped = paths.length === 0
  const directories = command.get(COMMAND.outputDirectories).map(read)
  const typed = [...command.get(COMMAND.outputFiles).map(read), ...directories]
  const outputs = [...new Set(isTyped ? typed : paths.map(read))].toSorted()
  if (outputs.includes('')) throw new MeshError('MESH0210', 'an output of the action has no name')
  const root = await roots.entryOf(refOf(action.get(ACTION.inputRoot)))
  const inputs = await workingTree(roots, root, {
    directory,
    outputs,
    made: hasDirectories ? directories : [],
  })
  const kept = placesOf(outputs).flat()
  const environment = command
    .get(COMMAND.environment)
    .map((variable) => `${variable.get(PAIR.name)}=${variable.get(PAIR.value)}`)
  const words = [...environment, ...envCommand(command.get(COMMAND.arguments))].map(read)
  const isLong = words.length + kept.length > WORDS_MAX
  const platform = action.get(ACTION.platform) ?? command.get(COMMAND.platform)
  const imageName = imageIn(platform)
  const image = imageName === undefined ? undefined : await imageNamed(imageName)
  const isForAny = image === undefined || image.system === 'any'
  const timeoutMs = millisecondsOf(action.get(ACTION.timeout)) || TIMEOUT_MS
  return {
    directory,
    outputs,
    isTyped,
    arePrograms: environment.includes(OF_PROGRAMS),
    inputs: root,
    derivation: {
      name,
      builder: '/bin/sh',
      args: [
        ...[
          '-c',
          hasCopies ? COPYING_SCRIPT : ACTION_SCRIPT,
          'action',
          directory,
          String(kept.length),
          ...kept,
        ],
        ...(isLong ? ['/bin/sh', LONG_COMMAND] : words),
      ],
      inputs: {
        inputs: { kind: 'entry', entry: inputs },
        ...(isLong ? { command: { kind: 'entry', entry: await scriptOf(deps, words) } } : {}),
      },
      outputs: ['out'],
      hosts: [],
      variants: [],
      sealed: true,
      tools: [],
      ...wantedBy(platform, isForAny ? system : image.system),
      ...(image === undefined
        ? {}
        : {
            image: [
              { kind: 'entry', entry: { kind: 'dir', digest: image.digest, size: image.size } },
            ],
          }),
      where: `${WHERE}${ref.digest}/${ref.size}`,
      run: {
        ...DEFAULT_LIMITS,
        timeoutMs,
        // What it prints is kept in files until it has ended.
        maxSilentMs: timeoutMs,
        // An action that fails has outputs too.
        keepFailed: true,
        ...(isFresh || action.get(ACTION.doNotCache) ? { cache: false } : {}),
      },
    },
  }
}

/** A script that runs these words with `env -i`. */
async function scriptOf({ store }: Deps, words: readonly string[]): Promise<Entry> {
  const bytes = Buffer.from(`exec env -i ${words.map(quote).join(' ')}\n`)
  return { kind: 'file', ...(await store.put(bytes)), executable: false }
}

async function readMessage({ store }: Deps, ref: BlobRef): Promise<Message> {
  const bytes = await readStored(store, ref)
  if (bytes === undefined) throw new MissingBlobs([ref])
  return new Message(bytes)
}

const millisecondsOf = (duration: Message | undefined): number =>
  duration === undefined
    ? 0
    : duration.get(DURATION.seconds) * 1000 + Math.ceil(duration.get(DURATION.nanos) / 1e6)
