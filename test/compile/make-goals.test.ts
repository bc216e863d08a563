/** `mesh make` is one make, and gives what plain make gives for several goals. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { shell, succeeds } from '../e2e/compiles.ts'
import { lacks, NEWER_TOOLS } from '../support/needs.ts'
import { openPlace } from './local-place.ts'

/** A slow first goal lets a race show. `left` ends only if `right` runs beside it. */
const Makefile = `MODE = $(if $(filter asan,$(MAKECMDGOALS)),asan,plain)
.PHONY: all asan test debug install
all:; @echo all $(MODE) $(F) $(MAKEFILE_LIST) [$(MAKEFILES)]
clean distclean-sub first gen.h:; @sleep 0.2; echo $@
asan: all
test: all; @test $(MODE) = plain
debug: F = -g
debug install: all; @echo $@
use.o:; @echo $@
rebuild:; @$(MAKE) -s clean all
cleared:; @MAKEFLAGS= $(MAKE) -s ordered
unset:; @unset MAKEFLAGS MAKELEVEL; $(MAKE) -s ordered
repeats:; @$(MAKE) $(MFLAGS) -s clean all
repeats-above:; @$(MAKE) $(MFLAGS) -s rebuild
repeats-both:; @$(MAKE) $(MFLAGS) -s both
assigns:; @$(MAKE) MAKEFLAGS="$(MAKEFLAGS)" -s clean all
letters:; @echo $(foreach one,B e i k n q s t,$(findstring $(one),$(filter-out --%,$(MAKEFLAGS))))
ordered: first all
left:; @until rm right.done 2>/dev/null; do sleep 0.05; done
right:; @touch right.done
both: left right
below:; @$(MAKE) -s left right
own-count:; @$(MAKE) -sj2 clean left right
`
const FILES = {
  Makefile,
  'obj/Makefile': Makefile,
  'demo/Makefile': Makefile,
  'forward.mk': '$(MAKECMDGOALS): forward; @:\nforward:; @$(MAKE) -s $(MAKECMDGOALS)\n',
  'serial.mk': '.NOTPARALLEL: install\ninclude Makefile\n',
  'colons.mk': '.NOTPARALLEL::\ninclude Makefile\n',
  'variants.sh':
    'MAKEFILES="one.mk two.mk"\nfor one in $MAKEFILES; do make -f $one; done\nmake first all\n',
  'one.mk': 'F += -g\none:; @echo $(F)\n',
  'two.mk': 'F += -O2\ntwo:; @echo $(F)\n',
  'any.mk': 'any.mk:;\n%::; @echo $@\n',
}
const NOTICE = /runs one job at a time to keep its goals in order/g

for (const [bin, title, skip] of [
  ['/nonexistent', 'the make of this machine', lacks('bash', 'make')],
  [`${NEWER_TOOLS}/bin`, 'make 4.4 @tools', lacks('bash', 'a newer make and ninja')],
] as const)
  test(
    `make: goals keep their meaning and order with ${title}`,
    { skip, timeout: 180_000 },
    async () => {
      using opened = openPlace(FILES)
      const run = (line: string) =>
        shell(opened.place, `PATH=${bin}:$PATH; export REAL_MAKE=$(command -v make); ${line}`)
      for (const [command, code = 0] of [
        ['make asan test', 2],
        ['make debug install'],
        ['make gen.h use.o'],
        ["make clean all LIBS='-lm -ljpeg' CFLAGS='-O2 -Iobj'"],
        ['make -sCdemo clean all'],
        ['make -Cobj clean all'],
        ['make rebuild'],
        ['$REAL_MAKE rebuild'],
        ['make first cleared'],
        ['make first unset'],
        ['make repeats'],
        ['make repeats-above'],
        ['make first letters'],
        ['make assigns'],
        ['make -f serial.mk clean all'],
        ['make -f colons.mk clean all'],
        ['sh variants.sh'],
        ['make -f forward.mk first all'],
        ['make -f any.mk one two'],
        ["sh -c 'make first all CC=/opt/gcc'"],
      ] as const) {
        const [plain, byMesh] = await Promise.all([
          run(command),
          run(`mesh with -j4 -- ${command}`),
        ])
        assert.deepEqual([byMesh.code, byMesh.stdout], [code, plain.stdout], command)
        assert.equal(byMesh.stderr.match(NOTICE)?.length, 1, `${command}\n${byMesh.stderr}`)
      }
      const unseen = await run("mesh with -j4 -- sh -c '$REAL_MAKE -s ordered'")
      assert.deepEqual([unseen.stdout, unseen.stderr], ['first\nall plain Makefile []\n', ''])
      for (const [command, noticeCount] of [
        ['make both'],
        ['make below'],
        ['make own-count'],
        ['make repeats-both'],
        ['make -j 2 left right'],
        ["sh -c 'MAKEFLAGS=-j97 make left right'"],
        ["sh -c '$REAL_MAKE -j2 left right'"],
        ["sh -c 'make both'"],
        ['$REAL_MAKE below'],
        ['make all below', 1],
      ] as const) {
        const { code, stderr } = await run(`mesh with -j4 -- ${command}`)
        assert.deepEqual([code, stderr.match(NOTICE)?.length], [0, noticeCount], command)
      }
    },
  )

test(
  'make: the line for a parallel build works as it is printed',
  { skip: lacks('bash', 'make') },
  async () => {
    using opened = openPlace(FILES)
    for (const [goals, expected] of [
      [
        "-sC obj clean all 'CFLAGS=a b'",
        "mesh make -sC obj clean 'CFLAGS=a b' && mesh make -sC obj all 'CFLAGS=a b'",
      ],
      ['clean asan all', 'mesh make clean && mesh make -j4 asan all'],
      ['-s right all', 'mesh make -j4 -s right all'],
    ] as const) {
      const first = await succeeds(opened.place, `mesh with -j4 -- make ${goals}`)
      assert.equal(/a parallel build is: (.*)/.exec(first.stderr)?.[1], expected)
      assert.deepEqual(await succeeds(opened.place, expected), { ...first, stderr: '' })
    }
    const { stderr } = await succeeds(opened.place, 'mesh with -j4 -- make right all API_TOKEN=s3')
    assert.match(stderr, /^mesh: .*; if any order works, add -j4 for a parallel build\n$/)
  },
)

test(
  'make: it is not run again after the resident process is lost',
  { skip: lacks('bash', 'make') },
  async () => {
    using opened = openPlace({ Makefile: `${Makefile}depend:; @kill -KILL $(RESIDENT)\n` })
    await succeeds(opened.place, 'mesh make a.o')
    const { stdout } = await succeeds(
      opened.place,
      `mesh make clean depend use.o RESIDENT=${opened.warm.pid()}`,
    )
    assert.equal(stdout, 'clean\nuse.o\n')
  },
)
