/** The real packages that `packages.bench.ts` builds, as Nix derivations on the seed of `scripts/guix-collection.ts`. */
import { readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { sourcesDirectory } from '../../examples/leveldb/steps.ts'
import { COLLECTION } from '../../test/support/needs.ts'
import type { ClientStore } from './offload-graph.ts'

const RELOCATE = join(import.meta.dirname, '../../test/collections/relocate.sh')

/** `round` is the packages' version, so no round finds the results of another. Each builder ends by printing its CPU time. */
const GRAPH = `{ round }: with builtins; let
  places = fromJSON (readFile ./places.json);
  add = name: path { path = places.\${name}; inherit name; };
  busybox = "\${add "busybox"}/busybox";
  toolchain = derivation {
    name = "toolchain";
    system = currentSystem;
    builder = busybox;
    args = [ "sh" "-e" (add "relocate") ];
    seed = add "seed";
    inherit busybox;
  };
  package = source: script: name: derivation {
    name = "\${name}-1.\${toString round}";
    system = currentSystem;
    builder = "\${toolchain}/bin/bash";
    PATH = "\${toolchain}/bin";
    CONFIG_SHELL = "\${toolchain}/bin/bash";
    src = add source;
    args = [ "-euc" ''
      # The toolchain's make and libc run this shell.
      ln -s $CONFIG_SHELL /tmp/sh
      mkdir source $out; cd source
      if [ -d $src ]; then cp -R --no-preserve=mode $src/. .; else tar xf $src --strip-components=1; fi
      \${script}
      times
    '' ];
  };
  autotools = source: package source ''
    bash configure --prefix=$out
    make -j$NIX_BUILD_CORES
    make install
  '';
  libaio = package "libaio" "make -j$NIX_BUILD_CORES; make install prefix=$out";
  tinyxml = package "tinyxml" "make -j$NIX_BUILD_CORES; cp xmltest $out";
  leveldb = jobs: goals: package "leveldb" ''
    # In this copy of LevelDB, the C binding does not compile.
    rm db/c.cc
    sed -i "1s,.*,#!$CONFIG_SHELL," build_detect_platform; chmod +x build_detect_platform
    goals="\${toString (map (goal: "out-static/" + goal) goals)}"
    make -j\${jobs} OPT='-O2 -g' $goals
    cp $goals $out
  '';
  sixteen = map (unit: unit + ".o") [
    "db/builder" "util/cache" "db/db_impl" "db/db_iter" "db/dbformat" "db/dumpfile" "db/log_reader" "db/memtable" "db/repair"
    "db/table_cache" "db/version_edit" "db/version_set" "db/write_batch" "table/table" "table/table_builder" "util/env_posix"
  ];
in {
  inherit toolchain;
  warm = libaio "warm";
  mixed = map (autotools "attr") [ "attr-a" "attr-b" ]
    ++ [ (leveldb "$NIX_BUILD_CORES" [ "libleveldb.a" ] "leveldb") ]
    ++ map libaio [ "libaio-a" "libaio-b" ]
    ++ map tinyxml [ "tinyxml-a" "tinyxml-b" ];
  wide = map (leveldb "16" sixteen) [ "wide-a" "wide-b" "wide-c" "wide-d" ];
  autotools = autotools "hello" "hello";
}`

export type PackageSet = 'toolchain' | 'warm' | 'mixed' | 'wide' | 'autotools'

/** Writes the graph, and returns a function that gives the derivations of a set. */
export function writeGraph(
  directory: string,
  store: ClientStore,
): (set: PackageSet, round: number) => Promise<string[]> {
  const archives = readFileSync(join(COLLECTION, 'base.archives'), 'utf8')
    .trim()
    .split('\n')
    .map((row) => row.split(' '))
    .map(([sha256 = '', , , name = '']) => [name, join(COLLECTION, 'archives', sha256)])
  const places = {
    ...Object.fromEntries(archives),
    busybox: join(COLLECTION, 'busybox'),
    seed: join(COLLECTION, 'seed'),
    relocate: RELOCATE,
    leveldb: join(sourcesDirectory(), 'leveldb/leveldb-1.20'),
  }
  const file = join(directory, 'graph.nix')
  writeFileSync(join(directory, 'places.json'), JSON.stringify(places))
  writeFileSync(file, GRAPH)
  return (set, round) =>
    store.lines(['nix-instantiate', file, '-A', set, '--arg', 'round', `${round}`])
}
