/**
 * Selects a boot entry for the next boot only, using systemd-boot, GRUB or the firmware, whichever has the entry.
 * Refuses if the selection would become permanent.
 */
import { readFile } from 'node:fs/promises'
import { hasCode, MeshError } from '../../base/errors.ts'
import { formatTruncatedList } from '../../base/units.ts'
import { runProgram, type ProgramExit, type ProgramInvocation } from './run-program.ts'

type ProgramDeps = Parameters<typeof runProgram>[1]

interface Entry {
  readonly id: string
  readonly title: string
}

interface Loader {
  readonly name: string
  readonly entries: readonly Entry[]
  choose(id: string): Promise<void>
}

/** Maximum number of boot entries listed in a "not found" error. */
const TITLES_MAX = 20
const GRUB_DIRECTORIES = ['/boot/grub', '/boot/grub2']
/** File systems that GRUB can read but not write. */
const READ_ONLY = new Set(['btrfs', 'zfs', 'xfs', 'squash4', 'iso9660'])

export interface NextBootOptions {
  /** Directories to search for GRUB's files. */
  readonly grub?: readonly string[]
}

/** Selects the entry with the ID or title `wanted`; returns its title and loader. Throws MESH0601, MESH0604, MESH0606. */
export async function setNextBoot(
  wanted: string,
  deps: ProgramDeps,
  { grub = GRUB_DIRECTORIES }: NextBootOptions = {},
): Promise<string> {
  const loaders = [await systemdBoot(deps), await grubIn(grub, deps), await firmware(deps)]
  const found = loaders.filter((loader) => loader !== undefined)
  for (const loader of found)
    for (const { id, title } of loader.entries)
      if (id === wanted || title === wanted) {
        await loader.choose(id)
        return `${title} (${loader.name})`
      }
  const titles = found.flatMap(({ entries }) => entries.map(({ title }) => JSON.stringify(title)))
  const others =
    titles.length === 0
      ? 'it has none of systemd-boot, GRUB and efibootmgr, or the node does not run as root'
      : `it has ${formatTruncatedList(titles, TITLES_MAX)}`
  throw new MeshError(
    'MESH0601',
    `the machine knows no boot entry ${JSON.stringify(wanted)}: ${others}`,
  )
}

/** Runs a program, or returns undefined if it is not installed. */
async function tried(
  invocation: ProgramInvocation,
  deps: ProgramDeps,
): Promise<ProgramExit | undefined> {
  try {
    return await runProgram(invocation, deps)
  } catch (error) {
    if (error instanceof MeshError && error.code === 'MESH0601') return undefined
    throw error
  }
}

async function mustRun(invocation: ProgramInvocation, deps: ProgramDeps): Promise<void> {
  const { code, output } = await runProgram(invocation, deps)
  if (code !== 0)
    throw new MeshError(
      'MESH0606',
      `${invocation.program} ended with ${code}: ${output.split('\n').at(-1)}`,
    )
}

async function systemdBoot(deps: ProgramDeps): Promise<Loader | undefined> {
  const program = 'bootctl'
  const listed = await tried({ program, args: ['list', '--json=short', '--no-pager'] }, deps)
  const isInstalled = await tried({ program, args: ['is-installed', '--quiet'] }, deps)
  if (listed?.code !== 0 || isInstalled?.code !== 0) return undefined
  const all: readonly { id?: string; title?: string }[] = JSON.parse(listed.output || '[]')
  return {
    name: 'systemd-boot',
    entries: all.flatMap(({ id, title = id }) =>
      id === undefined || title === undefined ? [] : [{ id, title }],
    ),
    choose: (id) => mustRun({ program, args: ['set-oneshot', id] }, deps),
  }
}

async function grubIn(
  directories: readonly string[],
  deps: ProgramDeps,
): Promise<Loader | undefined> {
  for (const directory of directories) {
    let config: string
    try {
      config = await readFile(`${directory}/grub.cfg`, 'utf8')
    } catch (error) {
      if (hasCode(error, 'ENOENT', 'EACCES', 'ENOTDIR')) continue
      throw error
    }
    const suffix = directory.endsWith('2') ? '2' : ''
    return {
      name: 'GRUB',
      entries: parseGrubEntries(config),
      async choose(id) {
        await checkGrub(directory, config, suffix, deps)
        const args = [`--boot-directory=${directory.replace(/\/[^/]+$/, '')}`, id]
        await mustRun({ program: `grub${suffix}-reboot`, args }, deps)
      },
    }
  }
  return undefined
}

/** Parses the menu entries of a grub.cfg. An entry in a submenu has the ID `SUBMENU>ENTRY`. */
export function parseGrubEntries(config: string): Entry[] {
  const entries: Entry[] = []
  const menus: string[] = []
  let depth = 0
  for (const line of config.split('\n')) {
    const [, kind, , title = ''] = /^\s*(menuentry|submenu)\s+(['"])(.*?)\2/.exec(line) ?? []
    const [, , id = title] =
      /--id\s+(['"]?)([^\s'"]+)\1/.exec(line) ??
      /\$menuentry_id_option\s+(['"])(.*?)\1/.exec(line) ??
      []
    if (kind === 'menuentry') entries.push({ id: [...menus, id].join('>'), title })
    if (kind === 'submenu') {
      menus.push(id)
      depth = 0
    }
    if (kind === 'menuentry') depth += 1
    else if (/^\s*\}\s*$/.test(line)) {
      if (depth > 0) depth -= 1
      else menus.pop()
    }
  }
  return entries
}

/** Throws unless GRUB can clear `next_entry` at boot; otherwise the machine would always boot the other system. */
async function checkGrub(
  directory: string,
  config: string,
  suffix: string,
  deps: ProgramDeps,
): Promise<void> {
  const stays = (why: string): MeshError =>
    new MeshError('MESH0604', `the machine would stay in the other system: ${why}`, {
      hints: ['choose an entry of the firmware (efibootmgr), or start it from the network'],
    })
  if (!/save_env\s+next_entry/.test(config))
    throw stays(`${directory}/grub.cfg does not take "next_entry" back; make it with update-grub`)
  const probe = async (target: string): Promise<string> => {
    const line = { program: `grub${suffix}-probe`, args: [`--target=${target}`, directory] }
    const { code, output } = await runProgram(line, deps)
    if (code === 0) return output
    throw new MeshError('MESH0606', `${line.program} ended with ${code}: ${output}`)
  }
  const layer = await probe('abstraction')
  if (layer !== '') throw stays(`GRUB cannot write to ${directory}, which is on ${layer}`)
  const fileSystem = await probe('fs')
  if (READ_ONLY.has(fileSystem))
    throw stays(`GRUB cannot write to ${directory}, which is on ${fileSystem}`)
}

async function firmware(deps: ProgramDeps): Promise<Loader | undefined> {
  const program = 'efibootmgr'
  const listed = await tried({ program, args: [] }, deps)
  if (listed?.code !== 0) return undefined
  const entries = [...listed.output.matchAll(/^Boot([0-9A-F]{4})\*? +([^\t\n]+)/gm)].map(
    ([, id = '', title = '']) => ({ id, title: title.trim() }),
  )
  return {
    name: 'the firmware',
    entries,
    choose: (id) => mustRun({ program, args: ['--quiet', '--bootnext', id] }, deps),
  }
}
