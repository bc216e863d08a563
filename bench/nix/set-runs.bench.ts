/**
 * The cost of a set's runs without their builds, on a generated graph with the shape of nixpkgs: an eighth of the
 * derivations are attributes, half are sources, and a few libraries have most of the dependents. The root has no worker,
 * so each run is cancelled once it is accepted, and then reported. Before the later run, a binary cache gets all outputs
 * of the first, and a hundredth of the attributes change. Nix asks the same cache.
 * Needs scripts/newer-nix.sh and python3.
 *
 * | variable                | effect                                        |
 * | BENCH_DERIVATIONS=20000 | the size of the graph; 200,000 under `--long` |
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { mkdtempDisposableSync, readFileSync, writeFileSync } from 'node:fs'
import { createServer } from 'node:http'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import * as z from 'zod'
import { openCluster } from '../../scripts/cluster.ts'
import { startRoot } from '../../scripts/printed-lines.ts'
import {
  fingerprintOf,
  printNarInfo,
  publicKeyFromSecret,
  signText,
} from '../../src/nix/caches/narinfo.ts'
import { hashPartOfPath } from '../../src/nix/encoding/store-path.ts'
import { sha256 } from '../../src/wire/core/digest.ts'
import { installCommand, lacks } from '../../test/support/needs.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { compared, figure, setting, sized, timed, type Subject } from '../subject.ts'
import { ownCpuSeconds } from '../support/processes.ts'
import { ClientStore } from './offload-graph.ts'

const PROBE_MS = 25

const GRAPH = `{ count, round }: with builtins; let
  attributes = count / 8;
  shared = attributes / 10;
  mod = a: b: a - a / b * b;
  text = concatStringsSep " " (genList (at: "--enable-option-\${toString at}") 40);
  package = name: version: inputs: derivation {
    name = "\${name}-1.\${toString version}";
    system = currentSystem;
    builder = "/bin/sh";
    args = [ "-e" (toFile "default-builder.sh" "genericBuild") ];
    outputs = if mod (length inputs) 2 == 0 then [ "out" ] else [ "out" "dev" ];
    src = derivation {
      name = "\${name}-1.\${toString version}.tar.gz";
      system = currentSystem;
      builder = "/bin/sh";
      urls = [ "https://example.org/\${name}-1.\${toString version}.tar.gz" ];
      outputHashAlgo = "sha256";
      outputHash = hashString "sha256" "\${name} \${toString version}";
    };
    buildInputs = inputs;
    configureFlags = text;
  };
  # The squares favour the first libraries.
  some = seed: below: genList (at:
    let x = mod (seed * 7919 + at * 104729) 1000; in elemAt libraries (x * x * below / 1000000)
  ) (if below == 0 then 0 else 3 + mod seed 6);
  libraries = genList (at: package "lib\${toString at}" 0 (some at at)) shared;
  own = at: genList (one: package "part\${toString at}x\${toString one}" 0 (some (at + one) shared))
    (if mod at 10 == 0 then 2 else 3);
in genList (at: rec {
  attr = "app\${toString at}";
  drv = package attr (if mod at 100 == 0 then round else 0) (own at ++ some at shared);
}) attributes`
const LISTING = `{ count, round }: with builtins; let
  outputsOf = drv: map (name: drv.\${name}.outPath) drv.outputs;
  describe = drv: { paths = outputsOf drv; references = map toString drv.buildInputs; src = drv.src.outPath; };
  all = import ./graph.nix { inherit count round; };
  item = drv: { key = drv.drvPath; inherit drv; };
in {
  jobs = map ({ attr, drv }: { inherit attr; inherit (drv) drvPath; }) all;
  packages = map ({ drv, ... }: describe drv) (genericClosure {
    startSet = map ({ drv, ... }: item drv) all;
    operator = { drv, ... }: map item drv.buildInputs;
  });
}`
const Listing = z.object({
  jobs: z.array(z.object({ attr: z.string(), drvPath: z.string() })),
  packages: z.array(
    z.object({ paths: z.array(z.string()), references: z.array(z.string()), src: z.string() }),
  ),
})

/** Runs a command with a file as its input, and prints the CPU seconds and the peak memory of its processes. */
const MEASURE = `import resource, subprocess, sys
ended = subprocess.run(sys.argv[2:], stdin=open(sys.argv[1]), capture_output=True, text=True)
if ended.returncode: sys.exit(ended.stderr[-2000:])
used = resource.getrusage(resource.RUSAGE_CHILDREN)
print(ended.stdout.splitlines()[-1:] and ended.stdout.splitlines()[-1])
print(used.ru_utime + used.ru_stime, used.ru_maxrss / 1024)`

export const subject: Subject = {
  name: 'set-runs',
  async run({ signal, log, scale }) {
    const count = setting('BENCH_DERIVATIONS', sized(scale === 'long' ? 200_000 : 20_000, 160))
    const missing = lacks('a newer Nix', 'python3')
    if (missing !== false) throw new Error(`${missing}: ${installCommand([missing])}`)
    using top = mkdtempDisposableSync('/var/tmp/mesh-set-runs-')
    const store = new ClientStore(top.path)
    writeFileSync(join(top.path, 'graph.nix'), GRAPH)
    writeFileSync(join(top.path, 'listing.nix'), LISTING)
    const evaluate = async (round: number) => {
      const printed = await store.lines([
        ...['nix-instantiate', '--eval', '--strict', '--json', '--read-write-mode'],
        ...[join(top.path, 'listing.nix'), '--arg', 'count', `${count}`],
        ...['--arg', 'round', `${round}`],
      ])
      const { jobs, packages } = Listing.parse(JSON.parse(printed.join('')))
      const file = join(top.path, `jobs-${round}`)
      const lines = jobs.map((job) => JSON.stringify({ ...job, drvPath: store.root + job.drvPath }))
      writeFileSync(file, lines.join('\n'))
      return { file, packages, paths: jobs.map(({ drvPath }) => drvPath) }
    }
    const [first, later] = [await evaluate(0), await evaluate(1)]

    const secret = (
      await store.lines(['nix', 'key', 'generate-secret', '--key-name', 'b-1'])
    ).join()
    const infos = new Map([['/nix-cache-info', 'StoreDir: /nix/store\n']])
    await using cache = createServer(({ url = '' }, response) => {
      const info = infos.get(url)
      response.writeHead(info === undefined && !url.startsWith('/nar/') ? 404 : 200).end(info)
    })
    await once(cache.listen(0, '127.0.0.1'), 'listening')
    const url = `http://127.0.0.1:${Object(cache.address()).port}`
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    let rootCount = 0
    const startMesh = () =>
      startRoot(cluster, {
        name: `root${(rootCount += 1)}`,
        role: 'root,store',
        within: [],
        args: ['--upstream', url, '--upstream-key', publicKeyFromSecret(secret)],
      })
    let root = await startMesh()

    const measure = async (input: string, ...words: string[]) => {
      const rootBefore = ownCpuSeconds(root.pid)
      const env = [`MESH_SOCKET=${root.file.socket}`, 'MESH_WARM=0']
      let [isRunning, stallMs] = [true, 0]
      const probe = async (): Promise<void> => {
        for (; ; await sleep(PROBE_MS)) {
          if (!isRunning) return
          const ms = await timed(async () => (await fetch(`${root.file.http}/healthz`)).text())
          stallMs = Math.max(stallMs, ms)
        }
      }
      const [printed] = await Promise.all([
        store
          .lines([...env, 'python3', '-c', MEASURE, input, ...words], signal)
          .finally(() => (isRunning = false)),
        probe(),
      ])
      const [seconds = 0, mib = 0] = printed.at(-1)?.split(' ').map(Number) ?? []
      const rootSeconds = ownCpuSeconds(root.pid) - rootBefore
      log(
        `${words.slice(1, 6).join(' ').slice(0, 40)}: ${seconds.toFixed(1)} s and ${mib.toFixed(0)} MiB, the root ${rootSeconds.toFixed(1)} s with a stall of ${stallMs.toFixed(0)} ms`,
      )
      return { last: printed.at(-2) ?? '', seconds, rootSeconds, mib, stallMs }
    }
    const runOf = async (file: string) => {
      const sent = await measure(file, MESH, 'submit', '-', '--set', 'all', '--detach')
      const steps = [sent, await measure(file, MESH, 'cancel', sent.last)]
      const report = join(top.path, 'junit.xml')
      steps.push(await measure(file, MESH, 'report', sent.last, '-o', report))
      assert(readFileSync(report, 'utf8').includes(`tests="${first.paths.length}"`))
      return {
        seconds: steps.reduce((sum, one) => sum + one.seconds + one.rootSeconds, 0),
        stallMs: Math.max(...steps.map(({ stallMs }) => stallMs)),
      }
    }

    const withCache = ['--option', 'substitute', 'true', '--option', 'substituters', url]
    const ofNix = await measure(
      first.file,
      'nix-store',
      '-r',
      '--dry-run',
      ...withCache,
      ...first.paths,
    )
    const dry = await measure(first.file, MESH, 'submit', '-', '--set', 'all', '--dry-run')
    const whole = await runOf(first.file)
    for (const { paths, references, src } of first.packages)
      for (const path of [...paths, src]) {
        const nar = { sha256: sha256(path), sizeBytes: 1_000_000 }
        const object = {
          path,
          nar,
          references: path === src ? [] : [...new Set(references)].toSorted(),
        }
        const signatures = [signText(fingerprintOf(object), secret)]
        const info = { ...object, url: `nar/${nar.sha256}.nar`, compression: 'none', signatures }
        infos.set(`/${hashPartOfPath(path)}.narinfo`, printNarInfo(info))
      }
    // A root remembers for a while what its upstream has lacked.
    await root.stop()
    root = await startMesh()
    const changed = await runOf(later.file)
    return {
      'a whole dry run: CPU time': compared(dry.seconds + dry.rootSeconds, 's', ofNix.seconds),
      "a whole dry run: the client's memory": compared(dry.mib, 'MiB', ofNix.mib),
      'a hundredth changed, beside the first run: CPU time': compared(
        changed.seconds,
        's',
        whole.seconds,
      ),
      "the root's longest stall": figure(
        Math.max(dry.stallMs, whole.stallMs, changed.stallMs),
        'ms',
      ),
    }
  },
}
