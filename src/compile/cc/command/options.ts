/** Classifies gcc and clang options by whether they allow remote compilation. */

const anyOf = (patterns: string): RegExp =>
  new RegExp(`^(?:${patterns.trim().split(/\s+/).join('|')})$`, 's')

export const OPTION_WITH_VALUE = anyOf(`
  -[oxDUIALl] -M[FTQ] -i(?:system|quote|dirafter|nclude|macros|sysroot) --sysroot --param -target -mllvm
  -Xassembler -Xlinker
`)
/** Matches an option joined to its value, such as `-Idir`. */
export const JOINED_OPTION =
  /^(-[oxDUIA]|-M[FTQ]|-i(?:system|quote|dirafter|nclude(?!-pch)|macros|sysroot)|--sysroot=|--param=)(.+)$/s

/** Options that decide which programs the driver runs and where it looks for headers. */
export const TOOLCHAIN_OPTION = anyOf(String.raw`
  -m(?!llvm).* --target=.* -target --sysroot -isysroot --gcc-(?:toolchain|install-dir)=.* -stdlib=.*
  -nostd(?:inc(?:\+\+)?|libinc) -nobuiltininc -(?:f|fno-|no-)?integrated-as
`)

/** Names of `-f` and `-fno-` options that touch no extra files. A name ending in `=` takes any value. */
const PLAIN_FEATURES = String.raw`
  PIC PIE pic pie plt common semantic-interposition visibility= visibility-inlines-hidden direct-access-external-data
  data-sections function-sections zero-initialized-in-bss merge-(?:all-)?constants addrsig tls-model= jump-tables
  (?:debug|file|macro)-prefix-map= random-seed= debug-types-section var-tracking(?:-assignments)? dwarf2-cfi-asm
  eliminate-unused-debug-(?:symbols|types) (?:standalone|limit)-debug(?:-info)? ident integrated-as
  omit-frame-pointer (?:asynchronous-)?unwind-tables exceptions non-call-exceptions rtti threadsafe-statics
  stack-protector(?:-all|-strong)? stack-clash-protection stack-check cf-protection cf-protection=
  trivial-auto-var-init= zero-call-used-regs= strict-flex-arrays= patchable-function-entry= conserve-stack
  strict-(?:aliasing|overflow|enums) wrapv trapv delete-null-pointer-checks allow-store-data-races lifetime-dse
  (?:un)?signed-(?:char|bitfields) short-(?:enums|wchar) ms-extensions gnu89-inline gnu-keywords asm permissive
  builtin(?:-\w+)? freestanding hosted operator-names char8_t coroutines concepts sized-deallocation aligned-new
  (?:template|constexpr)-depth= elide-constructors use-cxa-atexit
  (?:fast|rounding|trapping|associative|reciprocal)-math math-errno finite-math-only unsafe-math-optimizations
  signed-zeros fp-contract= excess-precision=
  inline(?:-functions(?:-called-once)?|-small-functions)? inline-limit= (?:unroll|peel|unswitch)-loops
  (?:tree|ipa)-[a-z-]+ (?:slp-)?vectorize align-(?:functions|jumps|labels|loops)(?:=\d+)? optimize-sibling-calls
  reorder-(?:blocks|functions) use-ld= (?:max-errors|error-limit)= message-length=
  diagnostics-(?:color(?:=\w+)?|show-(?:option|caret)) color-diagnostics
`.replaceAll(/=(?=\s)/g, '=.*')

/**
 * Options that read no file, write only the object and the dependency file, and put the working directory into nothing but
 * debug information.
 */
export const SELF_CONTAINED_OPTION = anyOf(String.raw`
  -O(?:[0-9gsz]|fast)? -g(?:[0-3]|gdb[0-3]?|dwarf(?:-[2-5])?|line-tables-only|(?:no-)?(?:column-info|strict-dwarf))?
  -W(?![ap],).* -w --?pedantic(?:-errors)? -Qunused-arguments --?std=.+ -ansi -pthread -pipe -undef -MM?D -MP -A --param
  -m(?!llvm)[\w+.,=-]+ -Wa(?:,--noexecstack|,--gdwarf-?\d|,--defsym[,=]\w+=\w+|,-m[\w+.=-]+)+
  -[lL].* -(?:shared|static|rdynamic|pie|no-pie|static-lib\S+|s)
  -f(?:no-)?(?:${PLAIN_FEATURES.trim().split(/\s+/).join('|')})
`)

/**
 * Options that may touch extra files but can still run remotely. Files that they name are uploaded, and extra outputs
 * next to the object are downloaded.
 */
export const REMOTABLE_OPTION = anyOf(`-[fg].* --?coverage -pg? -mllvm -trigraphs`)

/**
 * Options that keep a compile local although they match the lists above: they depend on this machine, read files that
 * the command line does not name, or write to places that are not collected.
 */
export const LOCAL_ONLY_OPTION = anyOf(String.raw`
  -m.*=native\b.* -module.* -f(?:profile-(?:use|instr-use|sample-use)|auto-profile|branch-probabilities)(?:=.*)?
  -f(?:implicit-|cxx-|builtin-|prebuilt-)?module(?!s-ts$|-mapper=).* -fpch-(?!instantiate-templates$).* -fms-compatibility
  -f(?:time|mem|lto|profile|p(?:re|ost)-ipa-mem)-report.* -fproc-stat-report.* -fopt-info.*=.* -fdump-.*=.*
  -fsyntax-only -fcompare-debug.* -fpreprocessed -fplugin-arg-.* -fthinlto-index=.* -fopenmp-targets=.* -foffload.*
  -fdiagnostics-absolute-paths -fcrash-diagnostics.* -gen-.* -gmodules -framework
`)

/** Options under which mesh must not add a colour flag: it would end up in the object, or change line wrapping. */
export const COLOUR_INCOMPATIBLE_OPTION = anyOf(`
  -[fg]record-(?:command-line|gcc-switches) -fembed-bitcode.* -gcodeview.* -fplugin=.* -fmessage-length=0*[1-9].*
  -fdiagnostics-(?:add|set)-output=.*
`)
/** Options that turn colours on or off regardless of the terminal. */
export const EXPLICIT_COLOUR_OPTION = anyOf(`
  -fdiagnostics-color(?:=always|=never)? -f(?:no-)?color-diagnostics -fno-diagnostics-color -fdiagnostics-plain-output
  -fdiagnostics-format=.*
`)
