/** `mesh-node uninstall`: stops the service, and removes what `install-service` has installed. */
import { existsSync } from 'node:fs'
import { readdir, rm, rmdir } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { EXIT, MeshError } from '../../../base/errors.ts'
import { quoteIfNeeded } from '../../../base/quote.ts'
import { plural } from '../../../base/units.ts'
import { removeTree } from '../../../files/threads/remove-job.ts'
import { PACKAGE_UNIT, unitPathOf } from '../../../io/process/unit-path.ts'
import { FsLayout } from '../../../store/fs/layout.ts'
import { readPins, type StoredPin } from '../../../store/retention/pins.ts'
import type { Pin } from '../../../wire/blobs/storage.ts'
import { REPORT_ITEMS_MAX } from '../../../wire/caches/hand-over.ts'
import type { CommandLine } from '../../config/command-line.ts'
import { resolveConfig } from '../../config/resolve-config.ts'
import { cidOfPin, HandedPins } from '../../departure/handed-pins.ts'
import { hasIdentity } from '../../process/identity.ts'
import { DATA_ENTRIES, openNodeDirectory } from '../../process/node-directory.ts'
import { withServiceStopped } from './install-service.ts'
import { readInstalledService } from './installed-service.ts'
import { binOf, placedFiles, unpackedVersions } from './installed-files.ts'
import { dataOf, planService } from './service-plan.ts'
import type { SetupArgs } from './setup-flags.ts'
import type { SetupProcessServices } from './setup-system.ts'
import { runCommand, systemctl } from './systemctl.ts'

export async function uninstall(
  { line, switches }: Pick<SetupArgs, 'line' | 'switches'>,
  system: Pick<SetupProcessServices, 'io' | 'env' | 'out' | 'err'>,
): Promise<number> {
  const { io, env } = system
  const unit = unitPathOf(io)
  const hasPackage = io.isRoot && existsSync(PACKAGE_UNIT)
  const hasUnit = existsSync(unit)
  const data = await certainData(line, system, { hasService: hasUnit || hasPackage })
  const deletesData = switches.has('delete-data')
  if (deletesData && data === undefined)
    throw new MeshError('MESH0104', 'it is not certain which data directory is meant', {
      hints: ['name it: mesh-node uninstall --delete-data --data DIR'],
    })
  const isForced = switches.has('force')
  if (deletesData && data !== undefined && !isForced && lonePinsIn(data).length > 0) {
    // A member hands its pins over when it stops.
    const check = async (): Promise<void> => checkPins(data)
    await (hasUnit || hasPackage ? withServiceStopped(system, check) : check())
  }
  const tell = (...args: readonly string[]): Promise<string> =>
    runCommand(systemctl(io.isRoot, ...args), env)
  const removed: string[] = []
  if (hasUnit || hasPackage) {
    await tell('disable', '--now', 'mesh-node')
    // systemd lists a failed unit even after its file is gone. The command fails for a unit that is not loaded.
    await tell('reset-failed', 'mesh-node').catch(() => undefined)
  }
  // The unit names the data directory, so it stays until that is gone, for a second try.
  if (deletesData && data !== undefined) removed.push(...(await deleteData(data, { isForced })))
  if (hasUnit) {
    await rm(unit)
    removed.push(unit)
    await tell('daemon-reload')
  }
  for (const path of [...(await placedFiles(binOf(io))), ...(await unpackedVersions(io, env))]) {
    await rm(path, { recursive: true, force: true })
    removed.push(path)
    if (dirname(path).endsWith('/mesh/programs'))
      for (const empty of [dirname(path), dirname(dirname(path))])
        await rmdir(empty).catch(() => undefined)
  }
  const kept = data !== undefined && existsSync(data) ? data : null
  if (switches.has('json')) system.out(`${JSON.stringify({ v: 1, removed, kept })}\n`)
  else
    system.err(
      [
        ...removed.map((path) => `removed ${path}`),
        ...(removed.length === 0
          ? [`${io.isRoot ? 'the system' : 'this user'} has no unit and no single file of mesh`]
          : []),
        ...(kept === null
          ? []
          : [
              deletesData
                ? `kept ${kept}, which is a mount point or has other files`
                : `kept the data directory: ${quoteIfNeeded(kept)}`,
            ]),
        ...(hasPackage ? ['the package is still installed; remove it: dpkg -P mesh'] : []),
        '',
      ].join('\n'),
    )
  return EXIT.ok
}

/** The default directory may be that of another node, so it counts only if the service has it and the caller means no other. */
async function certainData(
  line: CommandLine,
  { io, env }: Pick<SetupProcessServices, 'io' | 'env'>,
  { hasService }: { readonly hasService: boolean },
): Promise<string | undefined> {
  if (line.flags.has('data'))
    return resolveConfig(line, {}, { ...io, readFile: () => '' }).config?.data
  if (line.flags.has('config')) return (await planService({ io, env }, line)).options.data
  const data = hasService ? dataOf(io, await readInstalledService({ io, env })) : undefined
  const isNamed = Boolean(env['MESH_DATA'] || env['MESH_CONFIG'])
  return isNamed && resolveConfig(line, env, io).config?.data !== data ? undefined : data
}

function lonePinsIn(data: string): Pin[] {
  const store = join(data, 'store')
  const { pins } = new FsLayout(store)
  const list = (): StoredPin[] => (existsSync(pins) ? readPins(pins) : [])
  return new HandedPins(store).lackingAmong({ list })
}

/** Throws MESH0604 if deleting the data directory would lose a pin. */
function checkPins(data: string): void {
  const pins = lonePinsIn(data)
  if (pins.length === 0) return
  const named = pins
    .slice(0, REPORT_ITEMS_MAX)
    .map((pin) => `\n  ${cidOfPin(pin)} ${pin.label && JSON.stringify(pin.label)}`.trimEnd())
  throw new MeshError(
    'MESH0604',
    `nothing was deleted, since ${data} has ${plural(pins.length, 'pin')} that no other node is known to have:${named.join('')}`,
    {
      hints: [
        'while the node runs and is a member, hand them over: mesh nodes check NODE --hand-over',
        'after a revocation, keep each by running this on a store node: mesh pin CID',
        'this node does not learn of that, so then (or to give the pins up) run: mesh-node uninstall --delete-data --force',
      ],
    },
  )
}

/** Leaves what a node does not write, since the directory may have had other uses. Throws MESH0105 while a node runs. */
async function deleteData(
  data: string,
  { isForced }: { readonly isForced: boolean },
): Promise<string[]> {
  if (!hasIdentity(data)) return []
  {
    await using _ = await openNodeDirectory({ path: data, temporary: tmpdir() })
    if (!isForced) checkPins(data)
    for (const name of await readdir(data))
      if (DATA_ENTRIES.has(name.replace(/\.new$/, ''))) await removeTree(join(data, name))
  }
  await rmdir(data).catch(() => undefined)
  return [existsSync(data) ? `the node's files in ${data}` : data]
}
