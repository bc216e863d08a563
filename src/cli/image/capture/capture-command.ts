/** `mesh image capture`: packs local tools into an image, and stores it, names it or writes it to a directory. */
import { dirname, resolve } from 'node:path'
import { EXIT, MeshError } from '../../../base/errors.ts'
import { formatSize, plural } from '../../../base/units.ts'
import { ingest } from '../../../files/ingest.ts'
import { materialize, type ReadBlob } from '../../../files/materialize.ts'
import { mapLimited } from '../../../io/async/map-limited.ts'
import { refOfBytes } from '../../../wire/core/digest.ts'
import { encodeTree, type Entry } from '../../../wire/core/tree.ts'
import { openClient } from '../../../client/api/client.ts'
import type { Arguments } from '../../../client/invocation/command.ts'
import { entryCid } from '../../../client/api/entry-cid.ts'
import { composeTree } from '../../../client/upload/compose-tree.ts'
import { printJson, printLines, type Context } from '../../../client/invocation/context.ts'
import { checkWritable } from '../../../client/outputs/output-directory.ts'
import { table } from '../../../client/text/table.ts'
import { announceEntry, Upload } from '../../../client/upload/upload.ts'
import { describeImage } from '../../../files/image/describe.ts'
import { checkImageName, registerNamedImage, parseSystemOption } from '../name-image.ts'
import { FileProgress } from '../../../client/submit/image-progress.ts'
import { captureTools } from './capture.ts'
import type { FileSelection } from './file-selection.ts'

const FILES_AT_ONCE = 16

export async function capture(context: Context, args: Arguments): Promise<number> {
  const tools = args.operands.map((tool) =>
    tool.includes('/') ? resolve(context.cwd, tool) : tool,
  )
  const [name, out] = [args.text('name'), args.text('out')]
  if (out !== undefined) await checkWritable(dirname(resolve(context.cwd, out)))
  const packages = args.all('package')
  if (tools.length === 0 && packages.length === 0)
    throw new MeshError('MESH0002', 'mesh image capture: TOOL is missing', {
      hints: ['mesh image capture gcc make --name cc'],
    })
  if (name !== undefined && out !== undefined)
    throw new MeshError('MESH0002', 'mesh image capture: --name and --out exclude each other')
  if (name !== undefined) checkImageName(name)
  const system = parseSystemOption(args.text('system'))
  const { clock, env } = context
  const { selection, warnings } = await captureTools({ clock }, tools, {
    packages,
    hasBase: !args.flag('no-base'),
    path: env['PATH'],
  })
  for (const warning of warnings) await context.stderr.write(`warning: ${warning}\n`)
  const groups = groupsOf(selection)
  const isJson = args.flag('json')
  if (!isJson) await printLines(context.stderr, groupLines(groups, context))
  const report = { groups, warnings }
  if (args.flag('dry-run')) {
    if (isJson) await printJson(context.stdout, report)
    return EXIT.ok
  }
  const upload = new Upload()
  const progress = new FileProgress(context, 'packed')
  let entry: Entry
  try {
    entry = await pack(upload, selection, progress)
  } finally {
    await progress.end()
  }
  const read: ReadBlob = (ref) => {
    const blob = upload.find(ref.digest)
    if (blob === undefined) throw new MeshError('MESH0001', 'a part of the image was not packed')
    return blob.open()
  }
  const image = await describeImage(read, entry, system)
  const cid = entryCid(entry)
  if (out !== undefined) await materialize(read, entry, resolve(context.cwd, out))
  else {
    using client = await openClient(context, args)
    await upload.send(client, (text) => void context.stderr.write(`${text}\n`))
    if (name === undefined) await announceEntry(client, entry)
    else await registerNamedImage({ client, context }, name, image)
  }
  if (isJson) await printJson(context.stdout, { cid, ...image, ...report, name, out })
  else await context.stdout.write(`${cid}\n`)
  return EXIT.ok
}

/** Adds the selected files to the upload as an image tree. Throws MESH0207 for an unreadable file. */
async function pack(
  upload: Upload,
  selection: FileSelection,
  progress: FileProgress,
): Promise<Entry> {
  const empty = encodeTree([])
  const emptyRef = refOfBytes(empty)
  upload.addBytes(emptyRef.digest, empty)
  const entries = await mapLimited(
    [...selection.all],
    FILES_AT_ONCE,
    async ([path, pick]): Promise<[string, Entry]> => {
      const relative = path.slice(1)
      if (pick.kind === 'link') return [relative, { kind: 'symlink', target: pick.target }]
      if (pick.kind === 'dir') return [relative, { kind: 'dir', ...emptyRef }]
      await progress.add(pick.size)
      return [relative, await ingest(upload.sink, path)]
    },
  )
  return composeTree(upload, new Map(entries))
}

interface Group {
  readonly what: string
  readonly files: number
  readonly bytes: number
}

function groupsOf(selection: FileSelection): Group[] {
  const groups = new Map<string, { files: number; bytes: number }>()
  for (const pick of selection.all.values()) {
    if (pick.kind !== 'file') continue
    const group = groups.get(pick.group) ?? { files: 0, bytes: 0 }
    group.files += 1
    group.bytes += pick.size
    groups.set(pick.group, group)
  }
  return [...groups].map(([what, counts]) => ({ what, ...counts }))
}

function groupLines(groups: readonly Group[], { stderr }: Context): string[] {
  const files = groups.reduce((sum, group) => sum + group.files, 0)
  const bytes = groups.reduce((sum, group) => sum + group.bytes, 0)
  return [
    ...table(
      [
        { header: 'TAKEN FOR', cell: ({ what }) => what },
        { header: 'FILES', cell: (group) => String(group.files), align: 'right' },
        { header: 'SIZE', cell: (group) => formatSize(group.bytes), align: 'right' },
      ],
      groups,
      { style: stderr.style },
    ),
    `together ${plural(files, 'file')}, ${formatSize(bytes)}`,
  ]
}
