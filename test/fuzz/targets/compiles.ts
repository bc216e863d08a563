/** The readers of `mesh cc`: the include scanner, command lines, and the results and traces that workers send. */
import { parseCompileCommand } from '../../../src/compile/cc/command/compile-command.ts'
import { Directives } from '../../../src/compile/cc/inputs/directives.ts'
import {
  expandHeaderNames,
  findHasIncludeTargets,
} from '../../../src/compile/cc/inputs/macro-names.ts'
import { rewriteDepfilePaths } from '../../../src/compile/cc/job/dependency-file.ts'
import { decodeResult, encodeResult } from '../../../src/compile/job/result.ts'
import { parseRustCommand } from '../../../src/compile/rust/inputs/command.ts'
import { scanRustSource } from '../../../src/compile/rust/inputs/sources.ts'
import { parseTrace } from '../../../src/compile/trace/trace.ts'
import { TEXT, type Decoder } from '../target.ts'

const SOURCE = String.raw`#pragma once
/* a
 */ # /* b */ include <sys/a.h> // c
%:include_next "b.h"
#define A B
#define B <c/d.h>
#inc\
lude A
#define HAS(a...) __has_include(a)
#define $HAS HAS
#if defined(__has_include) && $HAS("e.h") || __has_embed(A limit(1))
#embed B suffix(,0)
#endif
#line 3 "f.y"
asm(".incbin \"g\"; .include \"h\""); char now[] = __TIME__;
`
const RESULT = encodeResult({
  stdout: Buffer.alloc(0),
  stderr: Buffer.from('a.c:1:1: warning\n'),
  trace: Buffer.from('+.\n-inc/sys/\nra.c\nt\nvCPATH\nw.\nxa.gcda\n'),
  files: new Map([['/p/a.d', Buffer.from('/p/a.o: /p/a.c /p/b.h\n/p/b.h:\n')]]),
})

export const COMPILES: readonly Decoder[] = [
  {
    name: 'include-scanner',
    form: TEXT,
    samples: [Buffer.from(SOURCE)],
    run(bytes) {
      const file = new Directives(Buffer.from(bytes).toString('latin1'))
      return [
        findHasIncludeTargets([file]),
        file.computed.map((text) => expandHeaderNames(text, [file])),
      ]
    },
  },
  {
    name: 'compile-command',
    form: TEXT,
    samples: [
      Buffer.from('-c -x c a.c -o a.o -I i -DA=1 -Wp,-MD,a.d -Xclang -fa=b:file=c -Wa,-mx'),
    ],
    run: (bytes) => parseCompileCommand(['gcc', ...Buffer.from(bytes).toString().split(' ')], '/p'),
  },
  {
    name: 'rust-source',
    form: TEXT,
    samples: [
      Buffer.from('#[path = "a/b.rs"] mod r#c; // d\ninclude!(concat!(env!("E"), "/f.rs"));'),
    ],
    run: (bytes) => scanRustSource(Buffer.from(bytes).toString()),
  },
  {
    name: 'rust-command',
    form: TEXT,
    samples: [
      Buffer.from('--crate-name a a.rs --json=artifacts --out-dir /t -Copt_level=3 -L b=/t --test'),
    ],
    run: (bytes) => parseRustCommand(['rustc', ...Buffer.from(bytes).toString().split(' ')]),
  },
  {
    name: 'compile-result',
    form: TEXT,
    samples: [RESULT],
    run(bytes) {
      const result = decodeResult(Buffer.from(bytes))
      for (const file of result?.files.values() ?? [])
        rewriteDepfilePaths(file.toString('latin1'), { from: '/p', to: '/q', isClang: false })
      return result && parseTrace(result.trace)
    },
  },
]
