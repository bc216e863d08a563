/** The graph that `offload.bench.ts` builds: layers of derivations on one large toolchain, in a new Nix store. */
import { copyFileSync, cpSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { run } from '../../scripts/cluster.ts'
import { COLLECTION, NEWER_NIX } from '../../test/support/needs.ts'

const SEED = join(COLLECTION, 'seed')
const ADDED_FILE_BYTES_MAX = 4096
/** The outputs are made of Node's machine code, which compresses as programs do. */
const CODE_OFFSET = 30_000_000
const COMMON = { count: 100, bytes: 60_000 }
const OWN_BYTES = 3_000_000

/**
 * Each directory of the toolchain is a store path. An output has 100 files that all outputs have, and one of 3 MB that no
 * other has. That one names the toolchain and both inputs, and has the checksums of the inputs' own files.
 */
const GRAPH = `{ layers, width, graph }: with builtins; let
  tools = path { path = ./tools; name = "tools"; };
  toolchain = map (name: path { path = ./toolchain + "/\${name}"; inherit name; }) (attrNames (readDir ./toolchain));
  layer = depth: let below = layer (depth - 1); in genList (at: derivation {
    name = "part-\${toString graph}-\${toString depth}-\${toString at}";
    system = currentSystem;
    builder = "\${tools}/bin/busybox";
    inherit tools toolchain;
    shift = 1 + (graph * layers + depth - 1) * width + at;
    inputs = if depth == 1 then [ ] else map (elemAt below) [ at (if at + 1 == width then 0 else at + 1) ];
    args = [ "sh" "-euc" ''
      bb=$tools/bin/busybox
      $bb sleep 3
      $bb cp -r $tools/common $out; $bb chmod u+w $out; cd $out
      by=$((shift % 254 + 1))
      rotated=$($bb printf '\\\\%03o-\\\\377\\\\000-\\\\%03o' $by $((by - 1)))
      $bb tr '\\000-\\377' $rotated <$tools/material >own
      echo $toolchain >>own
      for input in $inputs; do $bb md5sum $input/own >>own; done
    '' ];
  }) width;
in layer layers`

export interface Shape {
  readonly layers: number
  readonly width: number
}

/**
 * Writes the graph and its sources. With a `multiple` below 1, the toolchain has that share of its files. With one above 1,
 * it has further directories of the same shape, whose files all differ and have up to 4 KiB.
 */
export function writeSources(directory: string, multiple: number): void {
  const place = (...names: string[]): string => {
    const path = join(directory, ...names)
    mkdirSync(dirname(path), { recursive: true })
    return path
  }
  writeFileSync(place('graph.nix'), GRAPH)
  copyFileSync('/bin/busybox', place('tools/bin/busybox'))
  const machineCode = readFileSync(process.execPath).subarray(CODE_OFFSET)
  writeFileSync(place('tools/material'), machineCode.subarray(0, OWN_BYTES))
  for (let at = 0; at < COMMON.count; at++)
    writeFileSync(
      place(`tools/common/${at}`),
      machineCode.subarray(OWN_BYTES + at * COMMON.bytes).subarray(0, COMMON.bytes),
    )
  const files = readdirSync(SEED, { recursive: true, withFileTypes: true })
    .filter((entry) => entry.isFile())
    .map(({ parentPath, name }) => relative(SEED, join(parentPath, name)))
    .toSorted()
  if (multiple >= 1) cpSync(SEED, place('toolchain'), { recursive: true, verbatimSymlinks: true })
  else
    for (const [at, file] of files.entries())
      if (Math.floor((at + 1) * multiple) > Math.floor(at * multiple))
        copyFileSync(join(SEED, file), place('toolchain', file))
  for (const file of multiple >= 2 ? files : []) {
    const start = readFileSync(join(SEED, file)).subarray(0, ADDED_FILE_BYTES_MAX)
    for (let copy = 2; copy <= multiple; copy++)
      writeFileSync(
        place('toolchain', `copy-${copy}`, file),
        Buffer.concat([Buffer.from(`${copy} ${file}\n`), start]),
      )
  }
}

/**
 * The settings of all stores. Without build users a builder runs in a user namespace; with them, the hosts would share user
 * ids, and Nix kills all processes of a build's user. A postponed build is offered again after 1 s instead of 5 s.
 */
export const NIX_SETTINGS = [
  'experimental-features = nix-command',
  'substituters =',
  'substitute = false',
  'sandbox = true',
  'sandbox-paths = /bin/sh=/bin/busybox',
  'build-users-group =',
  'build-poll-interval = 1',
  'cores = 1',
].join('\n')

/** The client's store. */
export class ClientStore {
  readonly root: string
  readonly env: Readonly<Record<string, string>>

  constructor(directory: string) {
    this.root = join(directory, 'store')
    this.env = {
      PATH: `${NEWER_NIX}:${process.env['PATH']}`,
      HOME: directory,
      NIX_REMOTE: `local?root=${this.root}`,
      NIX_CONFIG: NIX_SETTINGS,
    }
  }

  /** Runs a command that must succeed, and returns the lines of its output. */
  async lines(words: readonly string[], signal?: AbortSignal): Promise<string[]> {
    const { code, stdout, stderr } = await run('env', words, { env: this.env }, signal)
    if (code !== 0) throw new Error(`${words.join(' ')} ended with ${code}: ${stdout}${stderr}`)
    return stdout.trim().split('\n')
  }

  /** Returns the derivations of the last layer. */
  instantiate(sources: string, shape: Shape, graph: number): Promise<string[]> {
    const values = Object.entries({ ...shape, graph })
    return this.lines([
      ...['nix-instantiate', join(sources, 'graph.nix')],
      ...values.flatMap(([name, value]) => ['--arg', name, `${value}`]),
    ])
  }
}
