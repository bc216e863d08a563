/** The parts from which harness-seeds.test.ts makes suites. Each has once given another result through mesh. */
import { chmodSync, chownSync, copyFileSync, mkdirSync, truncateSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Dice } from '../sim/dice.ts'

/** No worker may get a text that begins like this. */
export const PRIVATE = 'never-leaves-'
/** The variables of every run. */
export const VARIABLES = {
  AWS_SECRET_ACCESS_KEY: `/${PRIVATE}by-its-name`,
  CHAT_WEBHOOK: `https://chat.invalid/hooks/${PRIVATE}in-a-url`,
}

export interface PartTest {
  /** A shell script that runs in the build directory. `$A` and `$B` are small numbers from the seed. */
  readonly script?: string
  /** Or else the program, relative to the sources. */
  readonly program?: string
  readonly env?: string
  readonly timeout?: number
  readonly mustFail?: true
  /** The test starts after the one before it. */
  readonly isOrdered?: true
  readonly isAlone?: true
  /** More properties for ctest. */
  readonly properties?: string
}

export interface Part {
  /** How often it is drawn. Parts that wait or send much are rare. */
  readonly weight: number
  readonly only?: 'ctest' | 'meson'
  readonly tests: readonly PartTest[]
  /** Makes its files below the sources. */
  readonly prepare?: (top: string, dice: Dice) => void
}

export function put(top: string, path: string, text: string, mode = 0o644): void {
  mkdirSync(dirname(join(top, path)), { recursive: true })
  writeFileSync(join(top, path), text)
  chmodSync(join(top, path), mode)
}

const one = (weight: number, script: string, prepare?: Part['prepare']): Part => ({
  weight,
  tests: [{ script }],
  ...(prepare && { prepare }),
})
const UNNAMED_FILE = `import os
fd = os.open(".", os.O_TMPFILE | os.O_WRONLY, 0o644)
os.write(fd, b"whole")
os.link(f"/proc/self/fd/{fd}", "published", src_dir_fd=fd, follow_symlinks=True)`

export const PARTS: Readonly<Record<string, Part>> = {
  exits: one(10, 'echo out; echo err >&2; exit $((A % 3))'),
  skips: one(4, 'test -e ../optional || exit 77', (top, dice) => {
    if (dice.chance(0.5)) put(top, 'optional', '')
  }),
  crashes: one(3, 'kill -$((A % 2 ? 11 : 15)) $$'),
  inverted: { weight: 4, tests: [{ script: 'exit $((A % 2))', mustFail: true }] },
  matches: {
    weight: 4,
    only: 'ctest',
    tests: [{ script: 'echo $((A % 2)); exit 1', properties: 'PASS_REGULAR_EXPRESSION "^1\\n$"' }],
  },
  changes: one(
    8,
    'echo $A >../replaced; rm -f ../removed; mkdir -p new/deep; echo $B >new/deep/a; ln -sf deep/a new/link',
    (top) => ['replaced', 'removed'].forEach((path) => put(top, path, 'old\n')),
  ),
  counts: one(4, 'read n <count; echo $((n + 1)) >count', (top) => put(top, 'out/count', '0\n')),
  appends: one(3, 'echo $A >>lines'),
  atTop: one(4, 'echo $A >../created'),
  chain: {
    weight: 6,
    tests: [{ script: 'echo $A >link1' }, { script: 'cp link1 link2', isOrdered: true }],
  },
  hangsOnce: {
    weight: 0.4,
    tests: [{ script: 'test -e index || { touch index; exec sleep 100; }', timeout: 3 }],
  },
  ownZones: {
    weight: 1,
    only: 'ctest',
    tests: Array.from({ length: 11 }, (_, at) => ({
      script: 'echo good; kill -11 $$',
      env: `TZ=Z${at}`,
      properties: 'PASS_REGULAR_EXPRESSION good',
    })),
  },
  snapshot: one(4, 'test -e snapshot || { echo $A >snapshot; exit 1; }'),
  /** Either test may be the last to write the file, so it is not compared. */
  scratch: {
    weight: 3,
    tests: ['sleep 1; ', ''].map((wait) => ({ script: `${wait}cp $0 scratch; cat scratch` })),
  },
  interpreter: one(3, '../interpreted', (top) => {
    copyFileSync('/bin/false', join(top, 'interpreter'))
    truncateSync(join(top, 'interpreter'), 300_000)
    put(top, 'interpreted', '#!../interpreter\necho hello\n', 0o755)
  }),
  listsPrograms: {
    weight: 0.3,
    tests: [
      { script: 'set -- /usr/bin/*' },
      { script: 'name=bash; ../$name-script', isOrdered: true },
    ],
    prepare: (top) =>
      put(top, 'bash-script', '#!/usr/bin/bash\nif [[ a ]]; then exit 1; fi\n', 0o755),
  },
  prints: { weight: 1, tests: [{ script: 'seq -f %055g 20000' }] },
  printsAlone: { weight: 1, tests: [{ script: 'seq -f %055g 40000', isAlone: true }] },
  variable: { weight: 3, tests: [{ script: 'test -z "$MESH_DIR"', env: 'MESH_DIR=grids' }] },
  ownData: { weight: 2, tests: [{ script: 'test "$MESH_DATA" = cells', env: 'MESH_DATA=cells' }] },
  hotkey: { weight: 2, tests: [{ script: 'env | grep -q "^HOT.EY=F1"', env: 'HOTKEY=F1' }] },
  readOnly: one(3, 'echo $A >fixed', (top) => put(top, 'out/fixed', 'old\n', 0o444)),
  foreign: one(3, 'echo $A >foreign; mkdir -p shared/new', (top) => {
    put(top, 'out/foreign', 'old\n', 0o666)
    mkdirSync(join(top, 'out/shared'))
    chmodSync(join(top, 'out/shared'), 0o2777)
    if (process.getuid?.() === 0) chownSync(join(top, 'out/foreign'), 1234, 1234)
  }),
  hangs: { weight: 0.4, tests: [{ script: 'echo started; exec sleep 100', timeout: 1 }] },
  babbles: { weight: 0.3, tests: [{ script: 'while echo a; do sleep 0.01; done', timeout: 1 }] },
  unlimited: { weight: 2, tests: [{ script: 'exit $((A % 2))', timeout: 0 }] },
  holdsOutput: { weight: 0.4, only: 'meson', tests: [{ script: 'sleep 30 &', timeout: 1 }] },
  alike: {
    weight: 0.4,
    only: 'meson',
    tests: [1, 300].map((timeout) => ({ program: 'sleeper', env: `LIMIT=${timeout}`, timeout })),
    prepare: (top) =>
      put(top, 'sleeper', '#!/bin/sh\nexec sleep $((LIMIT > 1 ? 2 : 100))\n', 0o755),
  },
  /** The suite lowers this timeout after meson has listed it. */
  edited: { weight: 0.3, only: 'meson', tests: [{ script: 'exec sleep 100', timeout: 299 }] },
  signalsGroup: { weight: 3, only: 'meson', tests: [{ script: 'trap "" TERM; kill 0' }] },
  cannotStart: {
    weight: 3,
    only: 'ctest',
    tests: [{ program: 'unstartable', mustFail: true }],
    prepare: (top, dice) =>
      dice.chance(0.5)
        ? put(top, 'unstartable', '#!/bin/sh\n')
        : put(top, 'unstartable', '#!/no/such/shell\n', 0o755),
  },
  server: {
    weight: 1.5,
    tests: [
      { script: 'sleep 300 >/dev/null 2>&1 & echo $! >pid' },
      { script: 'read pid <pid; kill -0 $pid', isOrdered: true },
      { script: 'read pid <pid; rm pid; kill $pid', isOrdered: true },
    ],
  },
  devices: one(2, 'set -- /dev/pt[m]* /dev/tt[y]*; test "$*" = "/dev/pt[m]* /dev/tt[y]*"'),
  unnamed: {
    weight: 0.5,
    tests: [
      { script: 'rm -f published; /usr/bin/python3 -IS ../unnamed.py' },
      { script: 'grep -q whole published', isOrdered: true },
    ],
    prepare: (top) => put(top, 'unnamed.py', UNNAMED_FILE),
  },
  closed: one(3, 'test $((A % 2)) = 0 || grep -q . ../closed/notes ../own', (top) => {
    put(top, 'closed/notes', `${PRIVATE}by-its-directory`)
    chmodSync(join(top, 'closed'), 0o700)
    put(top, 'own', `${PRIVATE}by-its-mode`, 0o600)
  }),
  waitsForFile: one(2, 'name=stdio; until test -s /usr/include/$name.h; do sleep 1; done'),
  limits: one(2, 'echo $(ulimit -n) $(ulimit -s) $(umask) >limits'),
}
