/** Describes what a compile on a lender has used and written, for the check at its home. */
import {
  COMPILE_OUTPUT_BYTES_MAX,
  COMPILE_OUTPUTS_MAX,
  NAMES_BYTES_MAX,
  type CompileOutput,
  type UsedDirectory,
} from '../../wire/work/moved-compiles.ts'
import type { MirroredCompile } from './compile-runner.ts'
import type { MirrorFiles } from './mirror-files.ts'
import type { OpenFile, SandboxRoot } from './sandbox-files.ts'
import { StayError } from './stay.ts'

export interface OpenOutput {
  readonly output: CompileOutput
  readonly sizeBytes: number
  readonly file?: OpenFile
}

/** Throws if the mirror has changed under the compile. */
export function usedBy(
  files: MirrorFiles,
  { claims, listed }: MirroredCompile,
  factIds: Uint32Array,
): UsedDirectory[] {
  const claimed = new Map(claims.values().map((fact) => [fact.id, fact]))
  const directories = new Map<string, { absent: string[]; present: string[] }>()
  for (const path of listed.keys()) directories.set(path, { absent: [], present: [] })
  const listedIds = [...listed.values()].flat().map(({ id }) => id)
  let sizeBytes = 0
  for (const id of new Set([...factIds, ...listedIds, ...claimed.keys()])) {
    const fact = files.factOf(id) ?? claimed.get(id)
    if (fact === undefined) throw new StayError('files-changed')
    const { directory, name, kind, version } = fact
    const names = directories.get(directory) ?? { absent: [], present: [] }
    if (!directories.has(directory)) sizeBytes += directory.length
    directories.set(directory, names)
    if (kind === 'absent') names.absent.push(name)
    else names.present.push(name, version)
    sizeBytes += name.length + version.length
  }
  if (sizeBytes > NAMES_BYTES_MAX) throw new StayError('unsupported', 'it uses very many files')
  return Array.from(directories, ([path, { absent, present }]) => ({
    path,
    absent: absent.join('/'),
    present: present.join('/'),
    isListed: listed.has(path),
  }))
}

/** Whether a running compile has written far more than a result may have, temporary files included. */
export function writesTooMuch(root: SandboxRoot, { claims }: MirroredCompile): boolean {
  if (claims.size > 4 * COMPILE_OUTPUTS_MAX) return true
  using walk = root.walk()
  let sizeBytes = 0
  for (const { directory, name } of claims.values())
    sizeBytes += Number(walk.find(directory)?.lstat(name)?.size ?? 0)
  return sizeBytes > 4 * COMPILE_OUTPUT_BYTES_MAX
}

/** Opens the files that the compile has changed. `opened` closes them. */
export function outputsOf(
  root: SandboxRoot,
  { claims }: MirroredCompile,
  opened: DisposableStack,
): OpenOutput[] {
  using walk = root.walk()
  const outputs: OpenOutput[] = []
  for (const [path, { copy }] of claims) {
    const [directory, name] = walk.parentOf(path)
    const [before, now] = [copy?.stats, directory.lstat(name)]
    if (now === undefined) {
      if (before !== undefined)
        outputs.push({ output: { path, change: 'removed', mode: 0 }, sizeBytes: 0 })
      continue
    }
    // A new file may get the inode number of a deleted one, but not its time of birth.
    const isSame = now.ino === before?.ino && now.birthtimeNs === before.birthtimeNs
    if (isSame && now.mtimeNs === before.mtimeNs && now.mode === before.mode) continue
    if (outputs.length >= COMPILE_OUTPUTS_MAX)
      throw new StayError('unsupported', 'it writes very many files')
    outputs.push({
      output: { path, change: isSame ? 'rewritten' : 'created', mode: Number(now.mode) & 0o777 },
      sizeBytes: Number(now.size),
      file: opened.use(directory.open(name, 'read')),
    })
  }
  if (outputs.reduce((sum, { sizeBytes }) => sum + sizeBytes, 0) > COMPILE_OUTPUT_BYTES_MAX)
    throw new StayError('unsupported', 'its outputs are very large')
  return outputs
}
