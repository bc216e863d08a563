/** The options with which some large projects and distributions compile C++, without their include directories. */

export interface OptionLine {
  readonly name: string
  readonly compiler: 'gcc' | 'clang'
  /** A bash command that writes the files that the options name into the working directory. */
  readonly setup: string
  readonly options: string
}

const oneLine = (text: string): string => text.trim().replaceAll(/\s+/g, ' ')
const onX64 = (options: string): string => (process.arch === 'x64' ? options : '')

export const OPTION_LINES: readonly OptionLine[] = [
  {
    name: 'Debian',
    compiler: 'gcc',
    setup: String.raw`printf '*self_spec:\n+ %%{!fPIC:-fno-PIE}\n' > no-pie.specs`,
    options: oneLine(`
      -g -O2 -ffile-prefix-map=$PWD=. -specs=$PWD/no-pie.specs -fstack-protector-strong -fstack-clash-protection -Wformat
      -Werror=format-security ${onX64('-fcf-protection')} -Wdate-time -D_FORTIFY_SOURCE=2`),
  },
  {
    // Debian has no annobin, so an empty plug-in is loaded in the same way. The seed makes LTO objects reproducible.
    name: 'Fedora',
    compiler: 'gcc',
    setup: String.raw`printf '*cc1_options:\n+ %%{!fPIC:-fPIE}\n' > hardened-cc1
      printf '*cc1_options:\n+ -iplugindir=%s -fplugin=annobin\n' $PWD > annobin-cc1
      echo 'int plugin_is_GPL_compatible; int plugin_init(void) { return 0; }' | gcc -shared -fPIC -xc - -o annobin.so`,
    options: oneLine(`
      -O2 -flto=auto -ffat-lto-objects -fexceptions -g -grecord-gcc-switches -pipe -Wall -Werror=format-security
      -Wp,-U_FORTIFY_SOURCE,-D_FORTIFY_SOURCE=3 -Wp,-D_GLIBCXX_ASSERTIONS -specs=$PWD/hardened-cc1 -fstack-protector-strong
      -specs=$PWD/annobin-cc1 ${onX64('-m64 -march=x86-64 -mtune=generic -fcf-protection -mtls-dialect=gnu2')}
      -fasynchronous-unwind-tables -fstack-clash-protection -fno-omit-frame-pointer -mno-omit-leaf-frame-pointer
      -frandom-seed=1`),
  },
  {
    name: 'LLVM',
    compiler: 'clang',
    setup: '',
    options: oneLine(`
      -D_GNU_SOURCE -D__STDC_CONSTANT_MACROS -D__STDC_FORMAT_MACROS -D__STDC_LIMIT_MACROS -fPIC -fno-semantic-interposition
      -fvisibility-inlines-hidden -Werror=date-time -Werror=unguarded-availability-new -Wall -Wextra -Wno-unused-parameter
      -Wwrite-strings -Wcast-qual -Wmissing-field-initializers -pedantic -Wno-long-long -Wc++98-compat-extra-semi
      -Wimplicit-fallthrough -Wcovered-switch-default -Wno-noexcept-type -Wnon-virtual-dtor -Wdelete-non-virtual-dtor
      -Wsuggest-override -Wstring-conversion -Wmisleading-indentation -Wctad-maybe-unsupported -fdiagnostics-color
      -ffunction-sections -fdata-sections -O3 -DNDEBUG -std=c++17 -fno-exceptions -funwind-tables -fno-rtti -MD`),
  },
  {
    // Only Chromium's own clang has its plug-ins, so the line has their arguments but no -add-plugin.
    name: 'Chromium',
    compiler: 'clang',
    setup: String.raw`printf '[unused]\nsrc:*/third_party/*\n' > suppressions.txt; echo -third_party/ > paths.txt`,
    options: oneLine(`
      -MMD -DNDEBUG -Wall -Wextra -Wimplicit-fallthrough -Wextra-semi -Wunreachable-code-aggressive -Wthread-safety -Wshadow
      -fno-delete-null-pointer-checks -fno-strict-overflow -fno-ident -fno-strict-aliasing -fstack-protector -funwind-tables
      -fPIC -pthread -fcolor-diagnostics -fmerge-all-constants -fno-sized-deallocation
      -fcrash-diagnostics-dir=../../tools/clang/crashreports -mllvm -instcombine-lower-dbg-declare=0
      -mllvm -split-threshold-for-reg-with-hint=0 -ffp-contract=off -Wa,--crel,--allow-experimental-crel
      -fextend-variable-liveness=none ${onX64('-m64 -msse3')} -Wno-builtin-macro-redefined -D__DATE__= -D__TIME__=
      -D__TIMESTAMP__= -ffile-compilation-dir=. -no-canonical-prefixes -Xclang --warning-suppression-mappings=suppressions.txt
      -ftrivial-auto-var-init=pattern -O2 -fdata-sections -ffunction-sections -fno-unique-section-names -fno-math-errno
      -fno-omit-frame-pointer -g2 -gsplit-dwarf -ggnu-pubnames -fvisibility=hidden -Wheader-hygiene
      -Xclang -plugin-arg-find-bad-constructs -Xclang check-stack-allocated -Xclang -plugin-arg-unsafe-buffers -Xclang paths.txt
      -std=c++20 -Wno-trigraphs -gsimple-template-names -fno-exceptions -fno-rtti`),
  },
]
