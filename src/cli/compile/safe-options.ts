/**
 * The options of gcc and clang that may be sent to another machine: they read and write no further file, do not depend on
 * the machine, and do the same to a preprocessed source as to the source. A command with any other is compiled here.
 */

/** Names after `-f` or `-fno-`, as regular expressions; those with `=` take any value. */
const FEATURES = String.raw`
  PIC PIE pic pie plt common semantic-interposition visibility= visibility-inlines-hidden direct-access-external-data
  data-sections function-sections zero-initialized-in-bss merge-(?:all-)?constants addrsig tls-model= jump-tables
  (?:debug|file|macro)-prefix-map= random-seed= debug-types-section var-tracking(?:-assignments)? dwarf2-cfi-asm
  eliminate-unused-debug-(?:symbols|types) (?:standalone|limit)-debug(?:-info)?
  omit-frame-pointer (?:asynchronous-)?unwind-tables exceptions non-call-exceptions rtti threadsafe-statics
  stack-protector(?:-all|-strong)? stack-clash-protection stack-check cf-protection cf-protection=
  trivial-auto-var-init= zero-call-used-regs= strict-flex-arrays= patchable-function-entry= conserve-stack
  strict-(?:aliasing|overflow|enums) wrapv trapv delete-null-pointer-checks allow-store-data-races lifetime-dse
  (?:un)?signed-(?:char|bitfields) short-(?:enums|wchar) ms-extensions gnu89-inline gnu-keywords asm permissive
  builtin(?:-\w+)? freestanding hosted operator-names char8_t coroutines concepts sized-deallocation aligned-new
  (?:template|constexpr)-depth= elide-constructors use-cxa-atexit openmp(?:-simd)?
  (?:fast|rounding|trapping|associative|reciprocal)-math math-errno finite-math-only unsafe-math-optimizations
  signed-zeros fp-contract= excess-precision=
  inline(?:-functions(?:-called-once)?|-small-functions)? inline-limit= (?:unroll|peel|unswitch)-loops
  (?:tree|ipa)-[a-z-]+ (?:slp-)?vectorize align-(?:functions|jumps|labels|loops)=? optimize-sibling-calls
  reorder-(?:blocks|functions) lto lto= fat-lto-objects use-linker-plugin use-ld= (?:max-errors|error-limit)=
`
  .trim()
  .split(/\s+/)
  .map((name) => name.replace(/=\?$/, String.raw`(?:=\d+)?`).replace(/=$/, '=.*'))

const SAFE = [
  /-O(?:[0-9gsz]|fast)?/,
  /-g(?:[0-3]|gdb[0-3]?|dwarf(?:-[2-5])?|line-tables-only|(?:no-)?(?:column-info|strict-dwarf|record-gcc-switches))?/,
  /-W(?![apl],).*|-w|--?pedantic(?:-errors)?|-Qunused-arguments/,
  /--?std=.+|-ansi|-stdlib=.+|-pthread|-pipe|--param=.+|--target=.+|--gcc-toolchain=.+/,
  // Options for the target machine. That of `-mllvm` is the next word, and `native` is the machine that compiles.
  /-m(?!llvm|odule|.*native)[\w+.,=-]+/,
  /-Wa(?:,--noexecstack|,--gdwarf-?\d|,--defsym[,=]\w+=\w+|,-m[\w+.=-]+)+/,
  // Those of the linker have no effect here.
  /-Wl,.+|-[lL].+|-(?:shared|static|rdynamic|pie|no-pie)/,
  new RegExp(`-f(?:no-)?(?:${FEATURES.join('|')})`),
]
const ANY = new RegExp(`^(?:${SAFE.map(({ source }) => source).join('|')})$`, 's')

export const isSafeOption = (word: string): boolean => ANY.test(word)
