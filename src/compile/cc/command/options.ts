/** Classifies gcc and clang options by whether they allow remote compilation. */

const anyOf = (patterns: string): RegExp =>
  new RegExp(`^(?:${patterns.trim().split(/\s+/).join('|')})$`, 's')

export const OPTION_WITH_VALUE = anyOf(String.raw`
  -[oxDUIALlBGTuze] -M[FTQJ] -i(?:system|quote|dirafter|nclude|nclude-pch|macros|sysroot) --sysroot --param -target -mllvm
  -i(?:prefix|withprefix|withprefixbefore|withsysroot|multilib|system-after|vfsoverlay) -(?:cxx|stdlib\+\+)-isystem
  -Xassembler -Xlinker --?specs --config -gcc-toolchain -resource-dir --include -arch -meabi -mthread-model -rpath
  --?serialize-diagnostics -aux-info -dump(?:base|base-ext|dir) -fdebug-compilation-dir -wrapper
`)
/** Matches an option joined to its value, such as `-Idir`. */
export const JOINED_OPTION =
  /^(-o(?!bject-file-name=|paque-pointers$)|-[xDUIAB]|-M[FTQ]|-i(?:system(?:-after)?|quote|dirafter|nclude(?!-pch)|macros|sysroot|prefix|withprefix(?:before)?|withsysroot)|--(?:sysroot|param|include|config|gcc-toolchain|gcc-install-dir)=|--?specs=|-resource-dir=)(.+)$/s

/** Toolchain options whose value is a path. */
export const TOOLCHAIN_PATH_OPTION = anyOf(String.raw`
  -B --sysroot -i(?:sysroot|prefix|system-after) -(?:cxx|stdlib\+\+)-isystem --?gcc-toolchain --gcc-install-dir
  -resource-dir --?specs --config
`)
/** Options that decide which programs the driver runs and where it looks for headers. */
export const TOOLCHAIN_OPTION = anyOf(String.raw`
  ${TOOLCHAIN_PATH_OPTION.source} -m(?!llvm).* --target=.* -target -arch -E[BL] --?stdlib=.* --gcc-triple=.* --driver-mode=g..
  -nostd(?:inc(?:\+\+)?|libinc) -nobuiltininc -(?:f|fno-|no-)?integrated-as -(?:no-)?canonical-prefixes
  -i(?:withprefix|withprefixbefore|withsysroot|multilib) -iplugindir=.* --no-default-config --no-sysroot-suffix
`)
/** Options that name a file with further options, which may have any effect. */
export const CONFIGURATION_OPTION = anyOf('--?specs --config')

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
  (?:template|constexpr)-depth= elide-constructors use-cxa-atexit (?:reg|pcc)-struct-return
  (?:fast|rounding|trapping|associative|reciprocal)-math math-errno finite-math-only unsafe-math-optimizations
  signed-zeros fp-contract= excess-precision=
  inline(?:-functions(?:-called-once)?|-small-functions)? inline-limit= (?:unroll|peel|unswitch)-loops
  (?:tree|ipa)-[a-z-]+ (?:slp-)?vectorize align-(?:functions|jumps|labels|loops)(?:=\d+)? optimize-sibling-calls
  reorder-(?:blocks|functions) use-ld= (?:max-errors|error-limit)= message-length=
  diagnostics-(?:color(?:=\w+)?|show-(?:option|caret)) color-diagnostics crash-diagnostics(?:-dir)?=
  openmp(?:-simd)? (?:input|exec)-charset=(?:UTF|utf)-8 gcse(?:-[a-z-]+)? expensive-optimizations strength-reduce
  schedule-insns2? rename-registers web prefetch-loop-arrays move-loop-invariants split-(?:loops|paths|wide-types)
  devirtualize(?:-speculatively)? keep-(?:inline-functions|static-consts) toplevel-reorder defer-pop float-store
  cx-limited-range single-precision-constant blocks declspec pack-struct(?:=\d+)? check-new dollars-in-identifiers
  gnu-unique unique-section-names complete-member-pointers canonical-system-headers pch-instantiate-templates
`.replaceAll(/=(?=\s)/g, '=.*')

/**
 * Options that read no file, write only the object and the dependency file, and put the working directory into nothing but
 * debug information.
 */
export const SELF_CONTAINED_OPTION = anyOf(String.raw`
  -O(?:[0-9gsz]|fast)? -g(?:[0-3]|gdb[0-3]?|dwarf(?:-[2-5])?|line-tables-only|(?:no-)?(?:column-info|strict-dwarf|record-gcc-switches))?
  -W(?![ap],).* -w --?pedantic(?:-errors)? -Qunused-arguments --?std=.+ -ansi -pthread -pipe -undef -MM?D -MP -A --param
  -m(?!llvm)[\w+.,=-]+ -Wa(?:,--noexecstack|,--gdwarf-?\d|,--defsym[,=]\w+=\w+|,-m[\w+.=-]+)+
  -Wa,--(?:fatal-warnings|no-warn) -[lL](?!oad$).* -(?:shared|static|rdynamic|pie|no-pie|static-pie|(?:static|shared)-lib\S+|s)
  -no(?:stdlib(?:\+\+)?|startfiles|defaultlibs|libc) --?(?:rtlib|unwindlib|ld-path)=.* -Xlinker -rpath -[uze] -T.* -G\d*
  --(?:start|end)-no-unused-arguments -Q[ny]
  -fno-[a-z\d-]+ -f(?:no-)?(?:${PLAIN_FEATURES.trim().split(/\s+/).join('|')})
`)

/**
 * Options that may touch extra files but can still run remotely. Files that they name are uploaded, and extra outputs
 * next to the object are downloaded.
 */
export const REMOTABLE_OPTION = anyOf(String.raw`
  -[fgOR].* --?coverage -pg? -mllvm -trigraphs -Wa,.* -Xassembler -[SEHPC] -CC -d[ADpP] -emit-llvm -include-pch -remap
  -traditional-cpp -ObjC(?:\+\+)? --?serialize-diagnostics -aux-info -dump(?:base|base-ext|dir) -ivfsoverlay --?specs --config
  --(?:no-)?system-header-prefix=.* --warning-suppression-mappings=.* --embed-dir=.* -object-file-name=.* -no-pthread
`)
/** Remotable options whose value is not an input: the compiler or the compiled program writes there. */
export const OUTPUT_OPTION = anyOf(`
  --?serialize-diagnostics -aux-info -Wa,-a[a-z]*=[^,]* -fdiagnostics-(?:add|set)-output=.*
  -f(?:deps-file|deps-target|optimization-record-file|time-trace|thin-link-bitcode|profile-note|profile-instr-generate)=.*
`)

/**
 * Options that keep a compile local although they match the lists above: they measure this machine, read files that
 * the command line does not name, append to files, transliterate by the locale, or name a file for the assembler to
 * write among other words.
 */
export const LOCAL_ONLY_OPTION = anyOf(String.raw`
  -module.* -f(?:implicit-|cxx-|builtin-|prebuilt-)?module(?!s-ts$|s$|-mapper=|-name=).* -emit-(?:\w+-)?module.*
  -f(?:time|mem|lto|profile|p(?:re|ost)-ipa-mem)-report.* -fproc-stat-report.* -fopt-info.*=(?!std(?:out|err)$).* -fdump-.*=.*
  -fcompare-debug.* -fthinlto-index=.* -fopenmp-targets=.* -foffload.* -gen-.* -gmodules -framework
  -f[a-z-]+-charset=.*//.* -Wa,(?:.*,)?--?MD[,=].* -Wa,.*,-a[a-z]*=.* -Wa,-a[a-z]*=.*,.*
`)

/** Options under which clang records the command line in the object. gcc leaves out the options that mesh adds. */
export const RECORDING_OPTION = anyOf(
  '-[fg]record-(?:command-line|gcc-switches) -fembed-bitcode.* -gcodeview.*',
)
/** Options under which a colour flag would change line wrapping or another output. */
export const COLOUR_INCOMPATIBLE_OPTION = anyOf(`
  -fmessage-length=0*[1-9].* -fdiagnostics-(?:add|set)-output=.* -frecord-gcc-switches -ast-dump.* --?serialize-diagnostics
`)
/** Options that turn colours on or off regardless of the terminal. */
export const EXPLICIT_COLOUR_OPTION = anyOf(`
  -fdiagnostics-color(?:=always|=never)? -f(?:no-)?color-diagnostics -fno-diagnostics-color -fdiagnostics-plain-output
  -fdiagnostics-format=.*
`)
