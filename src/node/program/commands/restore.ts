/** `mesh-node restore`: restores a root from a `mesh backup` file into an empty data directory. */
import { createReadStream } from 'node:fs'
import { open, readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { Readable } from 'node:stream'
import { EXIT, MeshError, messageOf } from '../../../base/errors.ts'
import { wordWrapText } from '../../../base/word-wrap.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { decodeTextOrThrow } from '../../../base/text.ts'
import { helpLine, readCommandLine } from '../../config/command-line.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { identityDirectory, readPeerId } from '../../process/identity.ts'
import { openNodeDirectory } from '../../process/node-directory.ts'
import { writeLocalState } from '../../roots/local-state.ts'
import { readBackup } from '../../state/backup-file.ts'
import { CONFIRM_RESTORE_HINT, RestoreTracker } from '../../state/restore-tracker.ts'
import type { ProcessServices } from '../node-system.ts'

const OWN = [
  { name: 'identity', value: 'a file' },
  { name: 'passphrase-file', value: 'a file' },
  { name: 'keep-tokens' },
  { name: 'json' },
]
const AGE = 'age-encryption.org/'

const HELP = [
  'Usage: mesh-node restore FILE [flags]',
  '',
  'Restore a root from a file of mesh backup, into an empty data directory. Start the root',
  'afterwards: with --etcd its state moves there. Members come back by themselves if it has an',
  'address or a DNS name that they know.',
  '',
  'Flags:',
  helpLine('--data DIR', 'data directory of the new root'),
  helpLine('--identity FILE', 'private key of age, for a backup that was encrypted to it'),
  helpLine('--passphrase-file FILE', 'passphrase of an encrypted backup'),
  helpLine('--keep-tokens', 'do not suspend tokens, which may have been revoked since'),
  helpLine('--json', 'the result as one line of JSON on stdout'),
  '',
  'Exit status: 0 restored, 2 damaged file, wrong key or bad usage, 69 a node is running.',
  '',
].join('\n')

/** Runs `mesh-node restore` and returns the exit code. `argv[0]` is the subcommand's name. */
export async function restore(argv: readonly string[], system: ProcessServices): Promise<number> {
  const line = readCommandLine(argv.slice(1), OWN)
  if (line.flags.has('help')) {
    system.out(wordWrapText(HELP, system.columns))
    return EXIT.ok
  }
  const [file, stray] = line.words
  if (file === undefined || stray !== undefined)
    throw new MeshError('MESH0002', 'mesh-node restore takes one file', {
      hints: ['mesh-node restore --help'],
    })
  const { config, problems } = resolveConfig({ ...line, words: [] }, system.env, system.io)
  if (config === undefined) throw problems[0] ?? new Error('the configuration was not resolved')
  const { data } = config
  await using _ = await openNodeDirectory({ path: data, temporary: tmpdir() })
  if ((await readPeerId(identityDirectory(data))) !== undefined)
    throw new MeshError('MESH0604', 'the data directory belongs to a node already', {
      where: data,
      hints: ['move it away, or choose an empty one: --data DIR'],
    })
  const { head, snapshot } = await readBackup(await plainBytesOf(file, line.own))
  const areTokensSuspended = !line.own.has('keep-tokens')
  await writeLocalState(data, snapshot, async (documents) => {
    const restoration = new RestoreTracker(documents('restored'))
    await restoration.begin({ fromWallMs: Date.parse(head.at), toWallMs: system.clock.wallMs() })
    if (!areTokensSuspended) await restoration.confirm()
  })
  const lines = [
    `the root ${head.root} is restored as it was at ${head.at}`,
    ...(snapshot.files.has('settings')
      ? []
      : [
          'the backup has no trust.cache-tags, [[trust.oidc]] or [registries]; if the mesh had them, give them again',
        ]),
    'each member must connect once before its certificate expires, or join again: power on the machines that are off',
    `next, with its other settings such as --role: mesh-node --data ${quoteIfNeeded(data)} --name ${head.root}`,
    ...(areTokensSuspended
      ? [
          `later changes are lost, so its join and cache tokens are suspended; ${CONFIRM_RESTORE_HINT}`,
        ]
      : []),
  ]
  if (line.own.has('json'))
    system.out(`${JSON.stringify({ v: 1, ...head, data, areTokensSuspended })}\n`)
  else system.err(`${lines.join('\n')}\n`)
  return EXIT.ok
}

async function plainBytesOf(
  file: string,
  flags: ReadonlyMap<string, string>,
): Promise<AsyncIterable<Uint8Array>> {
  const textIn = async (flag: string): Promise<string | undefined> => {
    const path = flags.get(flag)
    return path === undefined ? undefined : decodeTextOrThrow(await readFile(path), path)
  }
  try {
    await using handle = await open(file)
    const { buffer } = await handle.read(Buffer.alloc(AGE.length), 0, AGE.length, 0)
    if (buffer.toString() !== AGE) return createReadStream(file)
    const [identities, passphrase] = [await textIn('identity'), await textIn('passphrase-file')]
    if ((identities ?? passphrase) === undefined)
      throw new Error('it is encrypted, and needs --identity or --passphrase-file')
    const decrypter = new (await import('age-encryption')).Decrypter()
    for (const identity of identities?.match(/^AGE-SECRET-KEY-\S+/gm) ?? [])
      decrypter.addIdentity(identity)
    if (passphrase !== undefined) decrypter.addPassphrase(passphrase.replace(/\r?\n$/, ''))
    return await decrypter.decrypt(Readable.toWeb(createReadStream(file)))
  } catch (error) {
    throw new MeshError('MESH0210', `the backup cannot be read: ${messageOf(error)}`, {
      where: file,
    })
  }
}
