/** Reads a kernel's modules, with their dependencies and aliases. The files are untrusted, so all sizes are limited. */
import { createReadStream } from 'node:fs'
import { readdir, stat } from 'node:fs/promises'
import { basename, join, relative } from 'node:path'
import { hasCode, messageOf } from '../../base/errors.ts'
import { formatSize } from '../../base/units.ts'
import { openArchive } from '../../formats/open-archive.ts'
import { BadKernelError, resolveInsideRoot } from './kernel-files.ts'

const MODULES_MAX = 20_000
const FILE_BYTES_MAX = 128 * 1024 * 1024
/** Limits on untrusted modules. Distributions have 2 MiB lists, about 3,000 aliases, and under 1 GiB of modules. */
const LIST_BYTES_MAX = 4 * 1024 * 1024
const ALIASES_MAX = 50_000
const ALL_MODULES_BYTES_MAX = 4 * 1024 * 1024 * 1024
const ALL_MODINFO_BYTES_MAX = 32 * 1024 * 1024
const MODINFO_BYTES_MAX = 1024 * 1024
const DEPENDS_MAX = 64
const SECTION_HEAD_BYTES = 64
const MODULE_FILE = /\.ko(?:\.(?:gz|xz|zst))?$/

export interface KernelModule {
  /** Path relative to the module directory. */
  readonly path: string
  readonly depends: readonly string[]
  /** Excludes aliases with a colon, which are for hardware that no guest has. */
  readonly aliases: readonly string[]
}
export type KernelModules = ReadonlyMap<string, KernelModule>

/** Normalizes a module name. The kernel treats `-` and `_` as equal. */
const plain = (name: string): string => name.replaceAll('-', '_')
const nameOf = (path: string): string => plain(basename(path).replace(MODULE_FILE, ''))

/** The bytes of a file below `directory`, decompressed; undefined where there is none. Throws BadKernelError. */
export async function readDecompressedFile(
  directory: string,
  path: string,
  sizeBytesMax = FILE_BYTES_MAX,
): Promise<Buffer | undefined> {
  const inner = await resolveInsideRoot(directory, path)
  if (inner === undefined || !(await stat(join(directory, inner))).isFile()) return undefined
  const pieces: Uint8Array[] = []
  let sizeBytes = 0
  const source = createReadStream(join(directory, inner), { highWaterMark: 1024 * 1024 })
  try {
    for await (const piece of openArchive(source)) {
      sizeBytes += piece.byteLength
      if (sizeBytes > sizeBytesMax)
        throw new BadKernelError(`${path} has more than ${formatSize(sizeBytesMax)}`)
      pieces.push(piece)
    }
  } catch (error) {
    throw hasCode(error, 'MESH0207') ? new BadKernelError(`${path}: ${messageOf(error)}`) : error
  } finally {
    source.destroy()
  }
  return Buffer.concat(pieces)
}

/** Reads depmod's lists, or each module file if a merely unpacked package has none. Throws BadKernelError. */
export async function readModules(directory: string, signal: AbortSignal): Promise<KernelModules> {
  const dependencies = await readDecompressedFile(directory, 'modules.dep', LIST_BYTES_MAX)
  const aliases = await readDecompressedFile(directory, 'modules.alias', LIST_BYTES_MAX)
  if (dependencies !== undefined && aliases !== undefined)
    return listedModules(String(dependencies), String(aliases))
  const paths = (await readdir(directory, { recursive: true, withFileTypes: true }))
    .filter((entry) => entry.isFile() && MODULE_FILE.test(entry.name))
    .map(({ parentPath, name }) => relative(directory, join(parentPath, name)))
  checkLimit('modules', paths.length, MODULES_MAX)
  const modules = new Map<string, KernelModule>()
  let [moduleBytes, modinfoBytes, aliasCount] = [0, 0, 0]
  for (const path of paths.toSorted()) {
    signal.throwIfAborted()
    const bytes = (await readDecompressedFile(directory, path)) ?? Buffer.alloc(0)
    const modinfo = modinfoOf(bytes)
    const valuesOf = (field: RegExp): string[] =>
      [...modinfo.matchAll(field)].map(([, value = '']) => value)
    const [needed = ''] = valuesOf(/(?:^|\0)depends=([^\0]*)/g)
    const depends = needed.split(',', DEPENDS_MAX).filter(Boolean).map(plain)
    const own = valuesOf(/(?:^|\0)alias=([^\s\0:]+)(?=\0)/g)
    checkLimit('bytes of modules', (moduleBytes += bytes.byteLength), ALL_MODULES_BYTES_MAX)
    checkLimit('bytes of .modinfo', (modinfoBytes += modinfo.length), ALL_MODINFO_BYTES_MAX)
    checkLimit('aliases of modules', (aliasCount += own.length), ALIASES_MAX)
    modules.set(nameOf(path), { path, depends, aliases: own })
  }
  return modules
}

function checkLimit(what: string, count: number, most: number): void {
  if (count > most) throw new BadKernelError(`it has more than ${most} ${what}`)
}

function listedModules(dependencies: string, aliases: string): KernelModules {
  const linesOf = (text: string, line: RegExp, what: string, most: number): RegExpExecArray[] => {
    const lines = text
      .matchAll(line)
      .take(most + 1)
      .toArray()
    checkLimit(what, lines.length, most)
    return lines
  }
  const byModule = Map.groupBy(
    linesOf(aliases, /^alias ([^\s:]+) (\S+)$/gm, 'aliases of modules', ALIASES_MAX),
    ([, , name = '']) => plain(name),
  )
  const modules = new Map<string, KernelModule>()
  for (const [, path = '', needed = ''] of linesOf(
    dependencies,
    /^([^\s:]+):(.*)$/gm,
    'modules',
    MODULES_MAX,
  )) {
    const name = nameOf(path)
    if (modules.has(name)) continue
    const depends = needed.split(' ', DEPENDS_MAX).filter(Boolean).map(nameOf)
    modules.set(name, {
      path,
      depends,
      aliases: (byModule.get(name) ?? []).map(([, alias = '']) => alias),
    })
  }
  return modules
}

/** The section `.modinfo` of a 64-bit, little-endian ELF file (elf(5)); empty for another file. */
function modinfoOf(elf: Buffer): string {
  const numberAt = (at: number): number => Number(elf.readBigUInt64LE(at))
  try {
    const headAt = (index: number): number => numberAt(0x28) + index * SECTION_HEAD_BYTES
    const names = numberAt(headAt(elf.readUInt16LE(0x3e)) + 0x18)
    for (let index = 0; index < elf.readUInt16LE(0x3c); index++) {
      const head = headAt(index)
      const name = names + elf.readUInt32LE(head)
      if (elf.toString('latin1', name, name + 9) !== '.modinfo\0') continue
      const [start, size] = [numberAt(head + 0x18), numberAt(head + 0x20)]
      return elf.toString('latin1', start, start + Math.min(size, MODINFO_BYTES_MAX))
    }
  } catch (error) {
    if (!(error instanceof RangeError)) throw error
  }
  return ''
}

/** Returns the named modules and their dependencies in load order. Throws BadKernelError for more than `countMax`. */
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
      throw new BadKernelError(`it needs more than ${countMax} modules to boot`)
    for (const needed of found.depends) add(needed)
    ordered.push(found)
  }
  for (const name of names) add(name)
  return ordered
}

/** Returns the content of the index that guest/modules.c uses to load modules on demand. */
export function moduleIndex(modules: KernelModules): string {
  const lines = [...modules].flatMap(([name, { path, depends, aliases }]) => [
    ['module', name, path, ...depends].join(' '),
    ...aliases.map((alias) => `alias ${plain(alias)} ${name}`),
  ])
  return `${lines.join('\n')}\n`
}
