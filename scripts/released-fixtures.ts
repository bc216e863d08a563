/** Packs the files of `test/fixtures/released`. */
import { spawnSync, type SpawnSyncOptions } from 'node:child_process'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { brotliCompressSync, constants } from 'node:zlib'

const FIXTURES = join(import.meta.dirname, '../test/fixtures/released')
/** Runtime files, and programs that a node has compiled for this machine. */
const LEFT_OUT = ['*.sock', 'node.json', 'spare', 'lock', 'LOCK', 'sandbox', 'before-etcd']

/** Packs the data directories of stopped nodes. */
export function packFixture(
  directory: string,
  name: string,
  paths: readonly string[],
  leftOut: readonly string[] = [],
): void {
  pack(directory, name, paths, [...LEFT_OUT, ...leftOut])
}

export function packProgram(directory: string, name: string, paths: readonly string[]): void {
  pack(directory, name, paths, [])
}

export function command(
  program: string,
  args: readonly string[],
  options: SpawnSyncOptions = {},
): Buffer {
  const { status, stdout, error } = spawnSync(program, args, {
    stdio: ['pipe', 'pipe', 'inherit'],
    maxBuffer: 1 << 30,
    ...options,
  })
  if (error !== undefined) throw error
  if (status !== 0) throw new Error(`${program} ${args.join(' ')} ended with ${status}`)
  return Buffer.from(stdout)
}

function pack(
  directory: string,
  name: string,
  paths: readonly string[],
  leftOut: readonly string[],
): void {
  const flags = ['--owner=0', '--group=0', '--numeric-owner', '--sort=name']
  const excluded = leftOut.map((path) => `--exclude=${path}`)
  const archive = command('tar', ['c', '-C', directory, ...flags, ...excluded, ...paths])
  const params = {
    [constants.BROTLI_PARAM_LGWIN]: constants.BROTLI_MAX_WINDOW_BITS,
    [constants.BROTLI_PARAM_SIZE_HINT]: archive.length,
  }
  const packed = brotliCompressSync(archive, { params })
  writeFileSync(join(FIXTURES, `${name}.tar.br`), packed)
  console.log(`${name}.tar.br: ${packed.length} bytes`)
}
