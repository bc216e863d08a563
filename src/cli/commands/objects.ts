/** The commands on the store: put, get, cat, ls, stat. */
import { realpathSync } from 'node:fs'
import { mkdir, rm } from 'node:fs/promises'
import { dirname, join, resolve } from 'node:path'
import { EXIT, hasCode, MeshError } from '../../base/errors.ts'
import { ingest } from '../../files/ingest.ts'
import { materialize, type ReadBlob } from '../../files/materialize.ts'
import { makeDirectories } from '../../io/fs/make-directories.ts'
import { Hasher, parseCid } from '../../wire/core/digest.ts'
import type { RequestView } from '../../wire/api/api.ts'
import { entryIn, type Entry, type Tree } from '../../wire/core/tree.ts'
import { openClient, type Client } from '../../client/api/client.ts'
import type { Arguments } from '../../client/invocation/command.ts'
import { printJson, printLines, type Context } from '../../client/invocation/context.ts'
import { entryCid, entryOfCid } from '../../client/api/entry-cid.ts'
import { checkWritable, namedOutputsOf } from '../../client/outputs/output-directory.ts'
import { readTree } from '../../client/api/read-tree.ts'
import { fetchRequestWithOutputs, partialResultNotes } from '../../client/api/request-outputs.ts'
import { formatSize } from '../../base/units.ts'
import { table } from '../../client/text/table.ts'
import { retryIfInputsChange } from '../../client/upload/retry-on-change.ts'
import { announceEntry, Upload } from '../../client/upload/upload.ts'
import { digestMismatchError } from '../../client/api/digest-mismatch.ts'
import { tryEarlyDownload } from '../../client/outputs/download-file.ts'
import { isChunked } from '../../wire/blobs/chunk-list.ts'

export async function put(context: Context, args: Arguments): Promise<number> {
  const path = targetOf(resolve(context.cwd, args.operand(0)))
  using client = await openClient(context, args)
  const note = (text: string): void => void context.stderr.write(`note: ${text}\n`)
  const entry = await retryIfInputsChange(async () => {
    const upload = new Upload()
    const { sink, leaveOut } = upload
    const found = await ingest(sink, path, { leaveOut })
    for (const text of upload.leftOut) note(text)
    await upload.send(client)
    await announceEntry(client, found)
    await upload.checkComplete(client)
    return found
  }, note)
  if (args.flag('json')) await printJson(context.stdout, describe(entry))
  else await context.stdout.write(`${entryCid(entry)}\n`)
  return 0
}

/** The path without symbolic links. Throws MESH0205 if it does not exist. */
function targetOf(path: string): string {
  try {
    return realpathSync(path)
  } catch (error) {
    if (hasCode(error, 'ENOENT', 'ENOTDIR'))
      throw new MeshError('MESH0205', `${path} does not exist`)
    throw error
  }
}

export async function get(context: Context, args: Arguments): Promise<number> {
  const out = args.text('out')
  if (out === undefined) throw new MeshError('MESH0002', 'mesh get: -o PATH is missing')
  const path = resolve(context.cwd, out)
  await checkWritable(dirname(path))
  using client = await openClient(context, args)
  await makeDirectories(dirname(path))
  const object = parseCid(args.operand(0).split('/')[0] ?? '')
  if (object !== undefined) {
    const entry = await getObject(client, args.operand(0), path)
    if (args.flag('json')) await printJson(context.stdout, { path, ...describe(entry) })
    return 0
  }
  const request = await fetchRequestWithOutputs(client, args.operand(0))
  const places = namedOutputsOf(request.outputs)
  const unbuilt = Object.keys(request.unbuilt ?? {})
  const notes = partialResultNotes(request)
  await printLines(context.stderr, notes)
  const rethrow = (error: unknown): never => {
    throw withRebuild(error, request)
  }
  const read: ReadBlob = async function* readOrHint(ref) {
    try {
      yield* client.blob(ref)
    } catch (error) {
      rethrow(error)
    }
  }
  const write = async (entry: Entry, to: string): Promise<void> => {
    const isLarge = entry.kind === 'file' && isChunked(entry.size)
    if (!isLarge || (await tryEarlyDownload(client, entry, to).catch(rethrow)) === undefined)
      await materialize(read, entry, to)
  }
  const [only, ...others] = places
  // The layout follows from what was requested, whatever was built.
  if (only !== undefined && others.length + unbuilt.length === 0) await write(only.entry, path)
  else {
    await mkdir(path).catch((error: unknown) => {
      throw hasCode(error, 'EEXIST')
        ? new MeshError('MESH0209', `${path} exists already`, { where: path })
        : error
    })
    try {
      for (const { name, entry } of places) await write(entry, join(path, name))
    } catch (error) {
      await rm(path, { recursive: true, force: true })
      throw error
    }
  }
  if (args.flag('json'))
    await printJson(context.stdout, {
      path,
      request: request.id,
      state: request.state,
      ...(unbuilt.length > 0 && { unbuilt }),
      ...(request.incomplete?.length && { incomplete: request.incomplete }),
      outputs: places.map(({ name, entry }) => ({ name, ...describe(entry) })),
    })
  return notes.length > 0 ? EXIT.buildFailed : 0
}

async function getObject(client: Client, text: string, path: string): Promise<Entry> {
  const object = parseCid(text)
  const file = object?.kind === 'raw' ? await tryEarlyDownload(client, object, path) : undefined
  if (file !== undefined) return file
  const { entry, reader } = await entryAt(client, text)
  await materialize(reader.blob, entry, path)
  return entry
}

/** Adds a hint on rebuilding to the error for a lost output. `mesh get` itself never rebuilds. */
function withRebuild(error: unknown, { id, state }: RequestView): unknown {
  if (!(error instanceof MeshError) || error.code !== 'MESH0501' || state === 'cancelled')
    return error
  const { code, message, where, hints } = error
  return new MeshError(code, message, {
    ...(where === undefined ? {} : { where }),
    hints: [...hints, `rebuild it if no node has it: mesh wait ${id} -o DIR`],
  })
}

export async function cat(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const { entry, reader } = await entryAt(client, args.operand(0))
  if (entry.kind !== 'file')
    throw new MeshError('MESH0601', `${args.operand(0)} is a ${KINDS[entry.kind]}, not a file`)
  const hasher = new Hasher()
  for await (const piece of reader.blob(entry)) {
    hasher.update(piece)
    await context.stdout.write(piece)
  }
  if (hasher.digest() !== entry.digest) throw digestMismatchError(entry.digest)
  return 0
}

export async function ls(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const { entry, reader } = await entryAt(client, args.operand(0))
  const entries: Tree =
    entry.kind === 'dir'
      ? await readTree(reader.blob, entry)
      : [{ name: args.operand(0).split('/').at(-1) ?? '', entry }]
  if (args.flag('json')) {
    await printJson(
      context.stdout,
      entries.map(({ name, entry: one }) => ({ name, ...describe(one) })),
    )
    return 0
  }
  const { stdout } = context
  await printLines(
    stdout,
    table(
      [
        {
          header: 'KIND',
          cell: ({ entry: one }) => (one.kind === 'file' && one.executable ? 'exec' : one.kind),
        },
        {
          header: 'SIZE',
          cell: ({ entry: one }) => (one.kind === 'file' ? formatSize(one.size) : '-'),
          align: 'right',
        },
        { header: 'CID', cell: ({ entry: one }) => entryCid(one) ?? '-' },
        {
          header: 'NAME',
          cell: ({ name, entry: one }) =>
            one.kind === 'symlink' ? `${name} -> ${one.target}` : name,
        },
      ],
      entries,
      { style: stdout.style },
    ),
  )
  return 0
}

export async function stat(context: Context, args: Arguments): Promise<number> {
  using client = await openClient(context, args)
  const { entry } = await entryAt(client, args.operand(0))
  if (args.flag('json')) await printJson(context.stdout, describe(entry))
  else
    await printLines(
      context.stdout,
      Object.entries(describe(entry)).map(([key, value]) => `${key.padEnd(10)} ${String(value)}`),
    )
  return 0
}

const KINDS = { file: 'file', dir: 'directory', symlink: 'symbolic link' } as const

function describe(entry: Entry): Record<string, unknown> {
  return entry.kind === 'symlink'
    ? { kind: entry.kind, target: entry.target }
    : { cid: entryCid(entry), ...entry }
}

type Reader = Pick<Client, 'blob'>

/** Resolves `CID/PATH` to an entry and a reader for its contents. Throws MESH0601. */
async function entryAt(
  client: Client,
  text: string,
): Promise<{ readonly entry: Entry; readonly reader: Reader }> {
  const [cid = '', ...segments] = text.split('/')
  let entry = await entryOfCid(client, cid)
  const within = parseCid(cid)?.digest
  const reader: Reader =
    segments.length === 0
      ? client
      : { blob: (ref, signal) => client.blob({ ...ref, within }, signal) }
  let place = cid
  for (const segment of segments.filter((name) => name !== '')) {
    const found =
      entry.kind === 'dir' ? entryIn(await readTree(reader.blob, entry), segment) : undefined
    if (found === undefined)
      throw new MeshError('MESH0601', `there is no ${JSON.stringify(segment)} in ${place}`)
    entry = found
    place += `/${segment}`
  }
  return { entry, reader }
}
