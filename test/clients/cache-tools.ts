/** The build tools that use a named cache, each with a small project (scripts/cache-clients.sh installs them). */
import { randomBytes } from 'node:crypto'
import { join } from 'node:path'
import type { CacheClientTool } from '../../src/cli/cache/tool-settings.ts'
import { CACHE_CLIENTS } from '../support/needs.ts'

export interface Counts {
  readonly hits: number
  readonly misses: number
}

/** Commands are for a POSIX shell in the project. `$TRUST` is a Java trust store with the CA of the test. */
export interface CacheTool {
  readonly title: string
  readonly tool: CacheClientTool
  readonly files: Readonly<Record<string, string>>
  /** Empties the local cache and removes the outputs. */
  readonly clean: string
  /** Also prints the statistics, and fails unless the outputs are right. `settings` is what `mesh cache setup` printed. */
  readonly build: (settings: string) => string
  /** Reads the hits and misses of the remote cache from the output of `build`. */
  readonly counts: (text: string) => Counts
  /** Shortens the tool's wait for an endpoint that does not answer. */
  readonly hurry?: string
  /** Switches from gRPC to HTTP. */
  readonly toHttp?: string
  /** The tool has no TLS, so the endpoints take plain HTTP. */
  readonly isPlain?: boolean
  /** A token that is not valid fails its build. */
  readonly needsValidToken?: boolean
  /** Command that stops the tool's background server. */
  readonly stop?: string
}

/** Each project has one output that is larger than the smallest quota, also when it is compressed. */
const NOISE = randomBytes(150_000).toString('hex')

const occurrences = (text: string, form: RegExp): number => text.match(form)?.length ?? 0
const numberAt = (text: string, form: RegExp): number => Number(form.exec(text)?.[1] ?? 0)

const C_FILES = {
  'noise.c': `const char noise[] = "${NOISE}";\n`,
  'main.c': `#include <string.h>\nextern const char noise[];\nint main(void) { return strlen(noise) != ${NOISE.length}; }\n`,
}
const buildC = (launcher: string): string =>
  `${launcher} gcc -c noise.c -o noise.o; ${launcher} gcc -c main.c -o main.o; gcc noise.o main.o; ./a.out`

const JAVA_TRUST = [
  '-Djavax.net.ssl.trustStore=$TRUST',
  '-Djavax.net.ssl.trustStorePassword=changeit',
]
const QUICK_JVM = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC']

function bazel(
  title: string,
  program: string,
  flags: string,
  trust: readonly string[] = [],
): CacheTool {
  const jvm = [...trust, ...QUICK_JVM].map((flag) => `--host_jvm_args=${flag}`).join(' ')
  const command = `${program} --output_base="$HOME/bazel" --max_idle_secs=120 ${jvm}`
  return {
    title,
    tool: 'bazel',
    files: {
      WORKSPACE: '',
      'noise.txt': NOISE,
      BUILD: `genrule(name = "upper", srcs = ["noise.txt"], outs = ["upper.txt"], cmd = "tr a-f A-F < $< > $@")
genrule(name = "lower", srcs = ["upper.txt"], outs = ["lower.txt"], cmd = "tr A-F a-f < $< > $@")
`,
    },
    clean: `rm -f .bazelrc; ${command} clean`,
    build: (settings) =>
      `${/^# +(echo .*)$/m.exec(settings)?.[1]}; ${command} build //... --noshow_progress --tls_certificate="$SSL_CERT_FILE" ${flags}; cmp noise.txt bazel-bin/lower.txt`,
    counts(text) {
      const processes = /^INFO: \d+ process.*/m.exec(text)?.[0] ?? ''
      return {
        hits: numberAt(processes, /(\d+) remote cache hit/),
        misses: numberAt(processes, /(\d+) (?:[\w-]+-sandbox|local)/),
      }
    },
    hurry: 'echo build --remote_timeout=2 >> .bazelrc',
    ...(flags.includes('mesh-http') ? {} : { toHttp: 'echo build --config=mesh-http >> .bazelrc' }),
    stop: `${command} shutdown`,
  }
}

const NEWER_BAZEL = join(CACHE_CLIENTS, 'bazel/bazel')
const WITHOUT_MODULES = '--noenable_bzlmod --enable_workspace'

const sccache = (title: string, files: CacheTool['files'], build: string): CacheTool => ({
  title,
  tool: 'sccache',
  files,
  clean: 'rm -rf target *.o a.out "$HOME/.cache/sccache"; sccache --stop-server || true',
  build: () => `${build}; sccache --show-stats`,
  counts: (text) => ({
    hits: numberAt(text, /^Cache hits +(\d+)/m),
    misses: numberAt(text, /^Cache misses +(\d+)/m),
  }),
  stop: 'sccache --stop-server || true',
})

const crate = (name: string, more = ''): string =>
  `[package]\nname = "${name}"\nversion = "0.1.0"\nedition = "2021"\n${more}`

/** Two packages of npm, of which `app` needs `lib`. */
const WORKSPACES = {
  '.gitignore': 'node_modules\ndist\n.turbo\n.nx\n',
  'package.json': JSON.stringify({
    name: 'shop',
    private: true,
    packageManager: 'npm@10.0.0',
    workspaces: ['lib', 'app'],
  }),
  'package-lock.json': JSON.stringify({
    name: 'shop',
    lockfileVersion: 3,
    packages: {
      '': { name: 'shop', workspaces: ['lib', 'app'] },
      lib: { version: '1.0.0' },
      app: { version: '1.0.0', dependencies: { lib: '*' } },
      'node_modules/lib': { resolved: 'lib', link: true },
      'node_modules/app': { resolved: 'app', link: true },
    },
  }),
  'lib/noise.txt': NOISE,
  'lib/package.json': JSON.stringify({
    name: 'lib',
    version: '1.0.0',
    scripts: { build: 'mkdir -p dist && cp noise.txt dist' },
  }),
  'app/package.json': JSON.stringify({
    name: 'app',
    version: '1.0.0',
    dependencies: { lib: '*' },
    scripts: { build: 'mkdir -p dist && wc -c < ../lib/dist/noise.txt > dist/size' },
  }),
}
const CHECK_WORKSPACES = `cmp lib/noise.txt lib/dist/noise.txt; test $(cat app/dist/size) = ${NOISE.length}`

export const CACHE_TOOLS: readonly CacheTool[] = [
  // Debian's build of Bazel crashes at any grpcs:// URL: its TLS provider lacks ALPN.
  { ...bazel('Bazel 4 by gRPC', '/usr/bin/bazel', ''), isPlain: true },
  // Bazel 4 ignores --tls_certificate for HTTP.
  bazel('Bazel 4 by HTTP', '/usr/bin/bazel', '--config=mesh-http', JAVA_TRUST),
  bazel('Bazel 7 by gRPC', NEWER_BAZEL, WITHOUT_MODULES),
  bazel('Bazel 7 by HTTP', NEWER_BAZEL, `${WITHOUT_MODULES} --config=mesh-http`),
  {
    title: 'ccache',
    tool: 'ccache',
    isPlain: true,
    files: C_FILES,
    clean: 'rm -rf *.o a.out "$HOME/.cache/ccache"',
    build: () => `${buildC('ccache')}; ccache --print-stats`,
    counts: (text) => ({
      hits:
        numberAt(text, /^direct_cache_hit\t(\d+)/m) +
        numberAt(text, /^preprocessed_cache_hit\t(\d+)/m),
      misses: numberAt(text, /^cache_miss\t(\d+)/m),
    }),
  },
  sccache('sccache with C', C_FILES, buildC('sccache')),
  sccache(
    'sccache with Rust',
    {
      'Cargo.toml': crate('app', '[dependencies]\nnoise = { path = "noise" }\n'),
      'src/main.rs': `fn main() { assert_eq!(noise::NOISE.len(), ${NOISE.length}); }\n`,
      'noise/Cargo.toml': crate('noise'),
      'noise/src/lib.rs': `pub static NOISE: &str = "${NOISE}";\n`,
    },
    'cargo run --release --offline',
  ),
  {
    title: 'Gradle',
    tool: 'gradle',
    files: {
      'gradle.properties': `org.gradle.jvmargs=${QUICK_JVM.join(' ')}\norg.gradle.daemon.idletimeout=120000\n`,
      'settings.gradle': "rootProject.name = 'shop'\n",
      'build.gradle': "plugins { id 'java' }\njar { outputs.cacheIf { true } }\n",
      'src/main/java/Main.java':
        'public class Main { public static void main(String[] args) { System.exit(Main.class.getResource("noise.txt") == null ? 1 : 0); } }\n',
      'src/main/resources/noise.txt': NOISE,
    },
    clean: 'rm -rf build "$HOME"/.gradle/caches/build-cache-1/[0-9a-f]*[0-9a-f]',
    build: () =>
      `gradle ${JAVA_TRUST.join(' ')} --console=plain jar; java -cp build/libs/shop.jar Main`,
    counts: (text) => ({
      hits: occurrences(text, /^> Task :(?:compileJava|jar) FROM-CACHE$/gm),
      misses: occurrences(text, /^> Task :(?:compileJava|jar)$/gm),
    }),
    stop: 'gradle --stop',
  },
  {
    title: 'Turborepo',
    tool: 'turbo',
    files: {
      ...WORKSPACES,
      'turbo.json': JSON.stringify({
        tasks: { build: { dependsOn: ['^build'], outputs: ['dist/**'] } },
      }),
    },
    hurry: 'export TURBO_REMOTE_CACHE_TIMEOUT=2 TURBO_REMOTE_CACHE_UPLOAD_TIMEOUT=2',
    clean: 'rm -rf .turbo */.turbo */dist',
    build: () => `turbo run build; ${CHECK_WORKSPACES}`,
    counts: (text) => ({
      hits: occurrences(text, /cache hit/g),
      misses: occurrences(text, /cache miss/g),
    }),
  },
  {
    title: 'Nx',
    tool: 'nx',
    files: {
      ...WORKSPACES,
      'nx.json': JSON.stringify({
        analytics: false,
        targetDefaults: {
          build: { cache: true, dependsOn: ['^build'], outputs: ['{projectRoot}/dist'] },
        },
      }),
    },
    needsValidToken: true,
    // Nx has to be installed in the project.
    clean: `rm -rf .nx "$HOME/.nx" */dist; ln -sfn ${CACHE_CLIENTS}/npm/node_modules node_modules`,
    build: () => `nx run-many -t build --output-style=static; ${CHECK_WORKSPACES}`,
    counts: (text) => ({
      hits: occurrences(text, /nx run \w+:build +\[remote cache\]/g),
      misses: occurrences(text, /nx run \w+:build *$/gm),
    }),
  },
  {
    title: 'Go',
    tool: 'go',
    files: {
      'go.mod': 'module shop\n\ngo 1.24\n',
      'noise/noise.go': `package noise\n\nvar Noise = "${NOISE}"\n`,
      'main.go': `package main\n\nimport "shop/noise"\n\nfunc main() {\n\tif len(noise.Noise) != ${NOISE.length} {\n\t\tpanic("wrong")\n\t}\n}\n`,
    },
    clean: 'rm -rf shop "$HOME/.cache/go-build" "$HOME/.cache/mesh/go"; go telemetry off',
    build: () =>
      'go build -x 2>steps || { cat steps; exit 1; }; grep -E "^mesh|^packagefile|/compile " steps | cut -c-300; ./shop',
    // Packages that were not compiled are linked from the files of the cache.
    counts: (text) => ({
      hits: occurrences(text, /^packagefile .*-object$/gm),
      misses: occurrences(text, /\/compile /g),
    }),
  },
]
