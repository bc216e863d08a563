/** The modules of a kernel, with their dependencies and aliases. A job may have made the files, so all of them have limits. */
import { createReadStream } from 'node:fs'
import { readdir, stat } from 'node:fs/promises'
import { basename, join, relative } from 'node:path'
import { hasCode, messageOf } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { openArchive } from '../../formats/open-archive.ts'
import { BadKernel, resolveIn } from './kernel-files.ts'

const MODULES_MAX = 20_000
const FILE_BYTES_MAX = 128 * 1024 * 1024
const LIST_BYTES_MAX = 16 * 1024 * 1024
const MODULE_FILE = /\.ko(?:\.(?:gz|xz|zst))?$/

export interface KernelModule {
  /** Below the directory of the modules. */
  readonly path: string
  readonly depends: readonly string[]
  readonly aliases: readonly string[]
}
/** By name. */
export type KernelModules = ReadonlyMap<string, KernelModule>

/** The kernel takes `-` and `_` for the same. */
const plain = (name: string): string => name.replaceAll('-', '_')
const nameOf = (path: string): string => plain(basename(path).replace(MODULE_FILE, ''))

/** The bytes of a file below `directory`, decompressed; undefined where there is none. Throws BadKernel. */
export async function readUnpacked(
  directory: string,
  path: string,
  sizeBytesMax = FILE_BYTES_MAX,
): Promise<Buffer | undefined> {
  const inner = await resolveIn(directory, path)
  if (inner === undefined || !(await stat(join(directory, inner))).isFile()) return undefined
  const pieces: Uint8Array[] = []
  let sizeBytes = 0
  const source = createReadStream(join(directory, inner), { highWaterMark: 1024 * 1024 })
  try {
    for await (const piece of openArchive(source)) {
      sizeBytes += piece.byteLength
      if (sizeBytes > sizeBytesMax)
        throw new BadKernel(`${path} has more than ${formatSize(sizeBytesMax)}`)
      pieces.push(piece)
    }
  } catch (error) {
    throw hasCode(error, 'MESH0207') ? new BadKernel(`${path}: ${messageOf(error)}`) : error
  } finally {
    source.destroy()
  }
  return Buffer.concat(pieces)
}

/** From the lists of depmod; a package that was only unpacked has none, and then each module is read. Throws BadKernel. */
export async function readModules(directory: string, signal: AbortSignal): Promise<KernelModules> {
  const dependencies = await readUnpacked(directory, 'modules.dep', LIST_BYTES_MAX)
  const aliases = await readUnpacked(directory, 'modules.alias', LIST_BYTES_MAX)
  if (dependencies !== undefined && aliases !== undefined)
    return listedModules(String(dependencies), String(aliases))
  const paths = (await readdir(directory, { recursive: true, withFileTypes: true }))
    .filter((entry) => entry.isFile() && MODULE_FILE.test(entry.name))
    .map(({ parentPath, name }) => relative(directory, join(parentPath, name)))
  if (paths.length > MODULES_MAX)
    throw new BadKernel(`it has ${paths.length} modules, the limit is ${MODULES_MAX}`)
  const modules = new Map<string, KernelModule>()
  for (const path of paths.toSorted()) {
    signal.throwIfAborted()
    const fields = modinfoOf((await readUnpacked(directory, path)) ?? Buffer.alloc(0))
    const valuesOf = (key: string): string[] =>
      fields.flatMap((field) => (field.startsWith(`${key}=`) ? [field.slice(key.length + 1)] : []))
    const depends = valuesOf('depends').flatMap((names) => names.split(',').filter(Boolean))
    modules.set(nameOf(path), { path, depends: depends.map(plain), aliases: valuesOf('alias') })
  }
  return modules
}

function listedModules(dependencies: string, aliases: string): KernelModules {
  const byModule = Map.groupBy(aliases.matchAll(/^alias (\S+) (\S+)$/gm), ([, , name = '']) =>
    plain(name),
  )
  const modules = new Map<string, KernelModule>()
  for (const [, path = '', needed = ''] of dependencies.matchAll(/^([^\s:]+):(.*)$/gm))
    modules.set(nameOf(path), {
      path,
      depends: needed.split(' ').filter(Boolean).map(nameOf),
      aliases: (byModule.get(nameOf(path)) ?? []).map(([, alias = '']) => alias),
    })
  return modules
}

/** The strings of the section `.modinfo` of a 64-bit, little-endian ELF file (elf(5)); none for another file. */
function modinfoOf(elf: Buffer): string[] {
  const numberAt = (at: number): number => Number(elf.readBigUInt64LE(at))
  try {
    const headAt = (index: number): number => numberAt(0x28) + index * elf.readUInt16LE(0x3a)
    const names = numberAt(headAt(elf.readUInt16LE(0x3e)) + 0x18)
    for (let index = 0; index < elf.readUInt16LE(0x3c); index++) {
      const head = headAt(index)
      const name = names + elf.readUInt32LE(head)
      if (elf.toString('latin1', name, name + 9) !== '.modinfo\0') continue
      const [start, size] = [numberAt(head + 0x18), numberAt(head + 0x20)]
      return elf.toString('latin1', start, start + Math.min(size, LIST_BYTES_MAX)).split('\0')
    }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error
  }
  return []
}

/** Those of `names` that are modules, each after all that it depends on. Throws BadKernel for more than `countMax`. */
export function loadOrder(
  modules: KernelModules,
  names: readonly string[],
  countMax: number,
): KernelModule[] {
  const ordered: KernelModule[] = []
  const seen = new Set<string>()
  const add = (name: string): void => {
    const found = modules.get(name)
    if (found === undefined || seen.has(name)) return
    if (seen.add(name).size > countMax)
      throw new BadKernel(`it needs more than ${countMax} modules to boot`)
    for (const needed of found.depends) add(needed)
    ordered.push(found)
  }
  for (const name of names) add(name)
  return ordered
}

/** The file by which guest/modules.c loads modules on demand. Aliases with a colon are for hardware that no guest has. */
export function moduleIndex(modules: KernelModules): string {
  const lines = [...modules].flatMap(([name, { path, depends, aliases }]) => [
    ['module', name, path, ...depends].join(' '),
    ...aliases
      .filter((alias) => !alias.includes(':'))
      .map((alias) => `alias ${plain(alias)} ${name}`),
  ])
  return `${lines.join('\n')}\n`
}
