/** The dashboard's static assets, in the content encodings that browsers accept. */
import { promisify } from 'node:util'
import { brotliCompress, constants, gzip } from 'node:zlib'
import { readDashboard } from '../../../install/dashboard-files.ts'
import { sha256 } from '../../../wire/core/digest.ts'

const QUALITY = { [constants.BROTLI_PARAM_QUALITY]: 9 }

export interface Asset {
  readonly type: string
  readonly plain: Buffer
  readonly gzip: Buffer
  readonly brotli: Buffer
  /** Content hash, used for browser caching. */
  readonly version: string
}

export type Assets = Readonly<Record<'app.js' | 'app.css', Asset>>

export async function loadAssets(): Promise<Assets> {
  const { script, style } = await readDashboard()
  return {
    'app.js': await assetOf(script, 'text/javascript; charset=utf-8'),
    'app.css': await assetOf(style, 'text/css; charset=utf-8'),
  }
}

async function assetOf(plain: Buffer, type: string): Promise<Asset> {
  const [small, smaller] = await Promise.all([
    promisify(gzip)(plain),
    promisify(brotliCompress)(plain, { params: QUALITY }),
  ])
  return { type, plain, gzip: small, brotli: smaller, version: sha256(plain).slice(0, 16) }
}
