/** The dashboard's script and style sheet, bundled from `src/web`. Packages ship them; a checkout builds them on demand. */
import { execFile } from 'node:child_process'
import { mkdtempDisposable, readFile } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { hasCode } from '../base/errors.ts'

const SOURCES = join(import.meta.dirname, '../web')
/** The script that bundles the dashboard in a checkout. */
const BUNDLER = join(SOURCES, '../../scripts/bundle-web.ts')

export interface DashboardFiles {
  readonly script: Buffer
  readonly style: Buffer
}

export async function readDashboard(): Promise<DashboardFiles> {
  const read = async (directory: string): Promise<DashboardFiles> => ({
    script: await readFile(join(directory, 'app.js')),
    style: await readFile(join(directory, 'app.css')),
  })
  try {
    return await read(SOURCES)
  } catch (error) {
    if (!hasCode(error, 'ENOENT')) throw error
    await using made = await mkdtempDisposable(join(tmpdir(), 'mesh-web-'))
    await promisify(execFile)(process.execPath, [BUNDLER, made.path])
    return await read(made.path)
  }
}
