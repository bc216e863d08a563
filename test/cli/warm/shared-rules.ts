/**
 * The cases of each rule that exists both in C (src/cli/warm) and in TypeScript. shared-rules.test.ts runs every case
 * against both. A row has the input, and then the expected result. Words are separated by single spaces.
 */
import type { Env } from './bare-client.ts'
import type { Frame } from './scripted-server.ts'

/** Whether a compile runs locally after a fault: `has_fallback` and `settingsOf`. */
export const FALLBACKS: readonly (readonly [env: Env, hasFallback: boolean])[] = [
  [{}, true],
  ...['', '1', 'true', 'Yes', ' on'].map((text) => [{ MESH_CC_FALLBACK: text }, true] as const),
  ...['0', 'false', 'No', 'OFF', ' 0', 'off\r\n'].map(
    (text) => [{ MESH_CC_FALLBACK: text }, false] as const,
  ),
  [{ MESH_CC_FALLBACK: '0', MESH_CC_LOCAL: '1' }, true],
  [{ MESH_CC_FALLBACK: '0', MESH_CC_LOCAL: 'On ' }, true],
  [{ MESH_CC_FALLBACK: '0', MESH_CC_LOCAL: '0' }, false],
]

/** The sizes of the files that WARNINGS names. */
export const SOURCE_BYTES = { 'small.c': 1023, 'large.c': 1024, 'large.cpp': 1024, 'small.rs': 0 }

/** Whether the fallback prints its reason, which a probe of configure may take for a failure: `may_warn` and `mayWarn`. */
export const WARNINGS: readonly (readonly [command: string, warns: boolean])[] = [
  ['gcc -c large.c -o a.o', true],
  ['gcc -c large.cpp', true],
  ['gcc -c small.c', false],
  ['gcc -include large.c -c small.c', false],
  ['gcc -c missing.c', false],
  ['gcc a.o -o a', false],
  ['rustc small.rs', true],
]

/**
 * The calls of a compiler: `is_probe`, and the parsers of `mesh cc`. The client runs a `probe` itself, so Node must neither
 * cache nor queue it. It leaves the rest to Node, which finds a `compile`, a `link` that waits for a CPU, or `neither`.
 */
export const CALLS: readonly (readonly [string, 'probe' | 'compile' | 'link' | 'neither'])[] = [
  ['gcc', 'probe'],
  ['gcc --version', 'probe'],
  ['gcc -print-file-name=include', 'probe'],
  ['gcc -E a.c', 'probe'],
  ['gcc -M a.c', 'probe'],
  ['gcc -c -MM a.c -o a.d', 'probe'],
  ['gcc -x c -c - -o a.o', 'probe'],
  ['gcc -x c -c /dev/null', 'probe'],
  ['gcc -S a.c -o -', 'probe'],
  ['gcc -c a.c -o /dev/null', 'probe'],
  ['gcc a.c -o /dev/null', 'probe'],
  ['rustc -vV', 'probe'],
  ['rustc - --crate-name ___ --print=file-names', 'probe'],
  ['gcc -c a.c', 'compile'],
  ['gcc -S a.c', 'compile'],
  ['gcc -fsyntax-only a.c', 'compile'],
  ['gcc -c a.c -MD -MF /dev/null', 'compile'],
  ['gcc -c a.c -MMD -MT -', 'compile'],
  ['gcc -c a.c -include /dev/null', 'compile'],
  ['gcc -c a.c -Xlinker -E', 'compile'],
  ['gcc -E a.cc -MD -fdeps-file=a.ddi -o a.i', 'compile'],
  ['rustc a.rs --crate-name a --json=artifacts --out-dir /out', 'compile'],
  ['gcc a.c', 'link'],
  ['gcc a.o -Wl,-E', 'link'],
  ['gcc -lmain', 'neither'],
  ['gcc -Wl,--version', 'neither'],
  ['gcc -E @options', 'neither'],
  ['gcc -c a.c -###', 'neither'],
]

/** Whether Node can pass these bytes on as an argument: `is_utf8`, and Node's own decoder. */
export const ENCODINGS: readonly (readonly [hex: string, isUtf8: boolean])[] = [
  ...['7f', 'c280', 'dfbf', 'e0a080', 'ed9fbf', 'ee8080', 'efbfbd', 'f0908080', 'f48fbfbf'].map(
    (hex) => [hex, true] as const,
  ),
  ...[
    ...['80', 'e4', 'ff', 'c3', 'c341', 'e282', 'f09080', 'c28080'], // stray and missing bytes
    ...['c080', 'c1bf', 'e09fbf', 'f08fbfbf'], // overlong forms
    ...['eda080', 'edbfbf'], // surrogates
    ...['f4908080', 'f5808080'], // beyond U+10FFFF
  ].map((hex) => [hex, false] as const),
]

/** Whether the command is a compile or a build: `skip_options` and `findCommandSpec`. */
export const COMMANDS: readonly (readonly [line: string, isRepeatable: boolean])[] = [
  ['cc gcc -c a.c', true],
  ['thinlto jobs.json', true],
  ['with -- true', true],
  ['--data cc make', true],
  ['--socket a --node b --color never cc gcc a.c', true],
  ['--data=a --json with true', true],
  ['--image=a cc gcc a.c', true],
  ['--image a cc gcc a.c', false],
  ['--data cc status', false],
  ['--socket with', false],
  ['run -- cc a.c', false],
  ['help make', false],
]

/** The compiler's command line among the arguments of `mesh cc`: `skip_options` and `readArguments`. */
export const COMPILERS: readonly (readonly [args: string, compiler: string])[] = [
  ['gcc -c a.c', 'gcc -c a.c'],
  ['-- gcc a.c', 'gcc a.c'],
  ['--image rustc --image=b gcc a.c', 'gcc a.c'],
  ['--data a --json -- gcc --data b a.c', 'gcc --data b a.c'],
]

/** Whether rustc has announced a crate's metadata on stderr: `scan_for_notice` and `metadataNoticeEnd`. */
export const NOTICES: readonly (readonly [pieces: readonly string[], isAnnounced: boolean])[] = [
  [['{"artifact":"/o/liba.rmeta","emit":"metadata"}\n'], true],
  [['warning\n{"artifact":"/o/liba.rme', 'ta","emit":"metadata"}', '\nwarning\n'], true],
  [['{"artifact":"/o/liba.rmeta.rmeta","emit":"metadata"}\n'], true],
  [['{"artifact":"/o/liba.rlib","emit":"link"}\n'], false],
  [['{"artifact":"/o/liba.rmeta","emit":"metadata"}'], false],
]

/** PATH without the launchers: `set_launchers_in_path` and `withoutLaunchers`. */
export const PATHS: readonly (readonly [path: string, rest: string])[] = [
  ['/a:/b', '/a:/b'],
  ['/c/launchers/path-1:/a:/c/launchers/path-tools-2', '/a'],
  [':/c/launchers/path-1::/a:', '::/a:'],
  ['/c/launchers:/c/my-launchers/path-1', '/c/launchers:/c/my-launchers/path-1'],
  ['/c/launchers/path-1', ''],
]

/** The directories that BUILD_TOOLS takes to have a CMakeCache.txt. */
export const CMAKE_DIRECTORIES = ['out', 'sub/deep']

/** Whether a build tool may run cmake: `run_tool` and `inspectBuildDirectory`. */
export const BUILD_TOOLS: readonly (readonly [command: string, usesCmake: boolean])[] = [
  ...['cmake', 'cmake3', 'ccmake', 'cmake-gui'].map((name) => [name, true] as const),
  ...['make', 'gmake', 'ninja', 'ninja-build', 'samu'].flatMap((name) => [
    [name, false] as const,
    [`${name} -C out`, true] as const,
  ]),
  ['make -Cout all', true],
  ['make -C sub', false],
  ['make -C missing', false],
  ['make -C', false],
  ['make --directory=out', true],
  ['make --directory out', true],
  ['make -sCout', true],
  ['make -ksC out', true],
  ['make all --dir out', true],
  ['make -f -Cout', false],
  ['make --file -Cout', false],
  ['make -ICout', false],
  ['make -- -Cout', false],
  ['ninja -vC out', true],
  // make enters each directory in turn, and ninja only the last.
  ['make -C sub -C deep', true],
  ['make -C sub -C out', false],
  ['ninja -C sub -C deep', false],
  ['ninja -C sub -C out', true],
]

/** Whether mesh keeps its files in XDG_RUNTIME_DIR: `find_place` and `spareDirectory`. */
export const RUNTIME_DIRECTORIES = [
  ['own', true],
  ['missing', false],
  ['relative', false],
  ["another user's", false],
] as const

/**
 * The caller's variables, from those that bin/mesh passes: `restore_environment` and `callerEnvironment`. `$$` is the
 * process id. The copy `YS1iPTEAYz09AA==` has `a-b=1` and `c==`.
 */
export const ENVIRONMENTS: readonly (readonly [given: string, callers: Env])[] = [
  ['x=1', { x: '1' }],
  ['x=1 MESH_ENVIRON="$$ 1" MESH_ENVIRON_0=YS1iPTEAYz09AA==', { 'a-b': '1', c: '=' }],
  ['MESH_ENVIRON="$$ 2" MESH_ENVIRON_0=YS1iPTEA MESH_ENVIRON_1=Yz09AA==', { 'a-b': '1', c: '=' }],
  ['x=1 MESH_ENVIRON="$$ 2" MESH_ENVIRON_0=YS1iPTEA', { x: '1' }],
  ['x=1 MESH_ENVIRON="0 1" MESH_ENVIRON_0=YS1iPTEA', { x: '1' }],
  [
    'MESH_ENVIRON="$$ 0" MESH_NOHUP=1 MESH_DESCRIPTORS=$$ MESH_OPEN_FILES=9 MESH_DATA=d',
    { MESH_DATA: 'd' },
  ],
  ['MESH_ENVIRON="$$ 0" MESH_ENVIRON_0= MESH_ENVIRONMENT=a', { MESH_ENVIRONMENT: 'a' }],
  // This copy has `MESH_NOHUP=1`.
  ['MESH_ENVIRON="$$ 1" MESH_ENVIRON_0=TUVTSF9OT0hVUD0xAA==', { MESH_NOHUP: '1' }],
  ['x=1 MESH_OWN_CACHE=1 NODE_COMPILE_CACHE=', { x: '1' }],
  ['NODE_COMPILE_CACHE=', { NODE_COMPILE_CACHE: '' }],
]

/** The exit status of a line of bash, with the resident process and without it: `run_child`, `write_output`, `runCommand`. */
export const EXITS: readonly (readonly [line: string, status: number])[] = [
  ['mesh with -- sh -c "exit 7"', 7],
  ["mesh with -- sh -c 'kill -KILL $$'", 137],
  ["mesh with -- sh -c 'kill -USR2 $PPID; exec sleep 100'", 140],
  ['mesh cc -- no-such-program', 127],
  ['mkdir -pm 600 closed; PATH=$PWD/closed:$PATH mesh cc -- no-such-program', 127],
  ['touch text; PATH=$PWD:$PATH mesh cc -- text', 126],
  ['mesh cc -- /dev/null', 126],
  ['mesh version >/dev/full', 73],
]

/** The data directories, below HOME, in which DAEMONS takes a daemon to listen. */
export const DATA_DIRECTORIES = ['.local/share/mesh', 'xdg/mesh', 'a', 'b', 'q"\\']

/**
 * The daemon that Nix reaches: `find_daemon` of mesh-serve.c and `findSocket`. `$HOME` is also the working directory. A
 * daemon's socket is `api.sock`, as its node.json says.
 */
export const DAEMONS: readonly (readonly [args: string, env: Env, daemon: string | undefined])[] = [
  ['--serve --write', {}, '.local/share/mesh'],
  ['--stdio', { MESH_SOCKET: '', MESH_DATA: '', XDG_DATA_HOME: 'xdg' }, '.local/share/mesh'],
  ['--stdio', { XDG_DATA_HOME: '$HOME/xdg' }, 'xdg/mesh'],
  ['--stdio', { MESH_DATA: 'a' }, 'a'],
  ['--stdio', { MESH_DATA: '~/a' }, 'a'],
  ['--stdio', { MESH_DATA: 'a', MESH_SOCKET: '$HOME/b/api.sock' }, 'b'],
  ['--stdio', { MESH_DATA: 'missing' }, undefined],
  ['--stdio', { MESH_SOCKET: 'missing', MESH_DATA: 'a' }, undefined],
  ['--data a --stdio', { MESH_SOCKET: 'b/api.sock' }, 'a'],
  ['--data=a', {}, 'a'],
  ['--data q"\\', {}, 'q"\\'],
  ['--socket a/api.sock', {}, 'a'],
  ['--socket=~/a/api.sock', {}, 'a'],
  ['--data a --socket b/api.sock', {}, 'b'],
  ['--socket=missing', {}, undefined],
  ['--socket', {}, undefined],
]

/** What Nix gets of a daemon's response, whose body is frames unless it refuses: mesh-serve.c and `nixServe`. */
export const RESPONSES: readonly (readonly [
  status: number,
  frames: readonly Frame[],
  outcome: readonly [code: number, stdout: string, hasReason: boolean],
])[] = [
  [
    200,
    [
      ['\u0001', 'a'],
      ['\u0002', 'reason'],
      ['\u0001', ''],
      ['\u0001', 'b'],
    ],
    [0, 'ab', true],
  ],
  [200, [['\u0001', 'a'.repeat(70_000)]], [0, 'a'.repeat(70_000), false]],
  [403, [], [77, '', true]],
]
