/** `mesh backup`: writes the state of the running root to a file, encrypted with age on request. */
import { open, readFile, rename, rm, stat } from 'node:fs/promises'
import { dirname, resolve } from 'node:path'
import { isDiskFull, MeshError, messageOf } from '../../base/errors.ts'
import { randomId } from '../../base/random.ts'
import { decodeTextOrThrow } from '../../base/text.ts'
import { formatSize } from '../../base/units.ts'
import { syncDirectory } from '../../io/fs/replace-file.ts'
import { openClient } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { pathOf } from '../../wire/routes/route-path.ts'

type Bytes = AsyncIterable<Uint8Array>

export async function backup(context: Context, args: Arguments): Promise<number> {
  const [name = ''] = args.operands
  const encrypt = await encryptionOf(context, args)
  using client = await openClient(context, args)
  const plain = client.stream(pathOf('POST /api/backup'), undefined, { method: 'POST' })
  const file = resolve(context.cwd, name)
  const bytes = await writeWhole(
    context,
    file,
    encrypt === undefined ? plain : await encrypt(plain),
  )
  if (args.flag('json'))
    await printJson(context.stdout, { v: 1, file, bytes, encrypted: encrypt !== undefined })
  else {
    await printLines(context.stdout, [
      `${name}: ${formatSize(bytes)}; to restore it: mesh-node restore FILE`,
    ])
    if (encrypt === undefined)
      await printLines(context.stderr, [
        'note: the file has the keys and secrets of the mesh, and is not encrypted: see --encrypt-to',
      ])
  }
  return 0
}

async function encryptionOf(
  { cwd }: Context,
  args: Arguments,
): Promise<((plain: Bytes) => Promise<Bytes>) | undefined> {
  const [recipients, passphraseFile] = [args.all('encrypt-to'), args.text('passphrase-file')]
  if (recipients.length === 0 && passphraseFile === undefined) return undefined
  const encrypter = new (await import('age-encryption')).Encrypter()
  try {
    for (const recipient of recipients) encrypter.addRecipient(recipient.trim())
    if (passphraseFile !== undefined) {
      const passphrase = decodeTextOrThrow(
        await readFile(resolve(cwd, passphraseFile)),
        passphraseFile,
      ).replace(/\r?\n$/, '')
      if (passphrase === '') throw new Error(`${passphraseFile} is empty`)
      encrypter.setPassphrase(passphrase)
    }
  } catch (error) {
    refuseEncryption(error)
  }
  // This promise only wraps the key, which fails for recipients that cannot be mixed. The stream has the other errors.
  return (plain) => encrypter.encrypt(ReadableStream.from(plain)).catch(refuseEncryption)
}

function refuseEncryption(error: unknown): never {
  throw new MeshError('MESH0002', `mesh backup cannot encrypt: ${messageOf(error)}`, {
    hints: [
      '--encrypt-to takes a public key from age-keygen, such as age1ql3z…; --passphrase-file is the alternative',
    ],
  })
}

/** Writes the backup atomically and durably, and returns its size. */
async function writeWhole({ random }: Context, file: string, source: Bytes): Promise<number> {
  if ((await stat(file).catch(() => undefined))?.isFile() === false)
    throw new MeshError('MESH0002', 'mesh backup writes a regular file, and this is none', {
      where: file,
    })
  const draft = `${file}.${randomId(random, 'new')}`
  try {
    await using handle = await open(draft, 'wx', 0o600)
    await handle.writeFile(source)
    await handle.sync()
    await rename(draft, file)
    syncDirectory(dirname(file))
    return (await handle.stat()).size
  } catch (error) {
    await rm(draft, { force: true })
    if (error instanceof MeshError) throw error
    throw new MeshError(
      isDiskFull(error) ? 'MESH0503' : 'MESH0505',
      `the backup was not written: ${messageOf(error)}`,
      { where: file },
    )
  }
}
