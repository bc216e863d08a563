/** Generates each build tool's settings for a named cache. They never contain the token, so they can be committed. */
import { quoteIfNeeded } from '../../base/quote.ts'
import { CACHE_PATH, CACHE_CLIENT_KINDS, type CacheClientKind } from '../../wire/caches/caches.ts'
import { isPlainHttp } from './origin.ts'

export type CacheClientTool = Exclude<CacheClientKind, 'other'>
export const CACHE_CLIENT_TOOLS = CACHE_CLIENT_KINDS.filter((tool) => tool !== 'other')

export const TOKEN_VARIABLE = 'MESH_CACHE_TOKEN'
const TOKEN = `"$${TOKEN_VARIABLE}"`
const BAZEL_TOKEN_FILE = 'mesh-token.bazelrc'

/** The cache to configure. `name` and `origin` are validated and need no escaping in quoted strings. */
interface Target {
  readonly name: string
  readonly origin: string
  readonly mayWrite: boolean
}

export interface ToolSettings {
  /** The file to add the lines to; null if the lines are POSIX shell commands. */
  readonly file: string | null
  readonly lines: readonly string[]
  readonly notes: readonly string[]
}

const urlOf = ({ origin, name }: Target): string => `${origin}${CACHE_PATH}${name}`

/** Returns `export` commands. The values must already be shell-quoted. */
const variables = (
  values: Readonly<Record<string, string>>,
  ...notes: readonly string[]
): ToolSettings => ({
  file: null,
  lines: Object.entries(values).map(([name, value]) => `export ${name}=${value}`),
  notes,
})

const ONLY_READS = 'these settings only read; with a token that writes, add --write'
const readNote = ({ mayWrite }: Target): string[] => (mayWrite ? [] : [ONLY_READS])

/** Returns Go's settings. `mesh cache go` defaults to the local socket and discovers its token's permissions itself. */
export const goSettings = (name: string, origin: string | undefined): ToolSettings =>
  variables({
    GOCACHEPROG: quoteIfNeeded(
      `mesh cache go ${name}${origin === undefined ? '' : ` --url ${origin}`}`,
    ),
  })

export const TOOL_SETTINGS: Readonly<Record<CacheClientTool, (target: Target) => ToolSettings>> = {
  bazel(target) {
    const { protocol, hostname, port } = new URL(target.origin)
    const grpc =
      protocol === 'https:'
        ? `grpcs://${hostname}:${port || 443}`
        : `grpc://${hostname}:${port || 80}`
    return {
      file: '.bazelrc',
      lines: [
        '# Bazel expands no variables here. Write the token to a file that git ignores:',
        `#   echo "build --remote_header='Authorization=Bearer $${TOKEN_VARIABLE}'" > ${BAZEL_TOKEN_FILE}`,
        `#   echo "build:mesh-events --bes_header='Authorization=Bearer $${TOKEN_VARIABLE}'" >> ${BAZEL_TOKEN_FILE}`,
        `try-import %workspace%/${BAZEL_TOKEN_FILE}`,
        `build --remote_cache=${grpc}`,
        `build --remote_instance_name=${target.name}`,
        `build --remote_upload_local_results=${target.mayWrite}`,
        'build --remote_local_fallback',
        '# Bazel 7 fails if the cache evicts an output that it has not downloaded. With --config=mesh-lazy',
        '# it downloads less, and restarts the build in that case. Bazel 4 refuses that configuration.',
        'build --remote_download_outputs=all',
        'build:mesh-lazy --remote_download_outputs=toplevel --experimental_remote_cache_eviction_retries=5',
        '# With --config=mesh-events each build gets a page. Bazel then fails after three minutes without an endpoint.',
        `build:mesh-events --bes_backend=${grpc}`,
        `build:mesh-events --bes_results_url=${target.origin}/requests/`,
        'build:mesh-events --experimental_build_event_upload_max_retries=10',
        '# With --config=mesh-http Bazel uses HTTP, for a proxy that does not pass gRPC on.',
        `build:mesh-http --remote_cache=${urlOf(target)}`,
      ],
      notes: readNote(target),
    }
  },
  ccache: (target) =>
    variables(
      {
        CCACHE_REMOTE_STORAGE: `"${urlOf(target)}${target.mayWrite ? '' : '|read-only'}|bearer-token=$${TOKEN_VARIABLE}"`,
      },
      ...readNote(target),
    ),
  // sccache finds out by itself whether it may write.
  sccache(target) {
    const { lines, ...rest } = variables(
      {
        SCCACHE_WEBDAV_ENDPOINT: quoteIfNeeded(urlOf(target)),
        SCCACHE_WEBDAV_TOKEN: TOKEN,
        RUSTC_WRAPPER: 'sccache',
      },
      'the last line starts the server of sccache, or falls back to its local cache',
      'a server that is already running keeps its old settings: sccache --stop-server',
    )
    // sccache's server cannot start without a response from the cache, and then every compile fails. Unlike
    // --start-server, --dist-status also succeeds if the server is already running.
    const fallback = 'sccache --dist-status >/dev/null || unset SCCACHE_WEBDAV_ENDPOINT'
    return { ...rest, lines: [...lines, fallback] }
  },
  // An init script serves builds in Groovy and in Kotlin alike.
  gradle: (target) => ({
    file: '~/.gradle/init.d/mesh-cache.gradle',
    lines: [
      'startParameter.buildCacheEnabled = true',
      'settingsEvaluated { settings ->',
      '    settings.buildCache.remote(HttpBuildCache) {',
      `        url = '${urlOf(target)}/'`,
      ...(isPlainHttp(target.origin) ? ['        allowInsecureProtocol = true'] : []),
      '        // After one refused write Gradle stops reading too: push only with a token that writes.',
      `        push = ${target.mayWrite}`,
      "        credentials.username = 'mesh'",
      `        credentials.password = System.getenv('${TOKEN_VARIABLE}')`,
      '    }',
      '}',
    ],
    notes: readNote(target),
  }),
  turbo: (target) =>
    variables(
      {
        TURBO_API: quoteIfNeeded(urlOf(target)),
        TURBO_TOKEN: TOKEN,
        TURBO_TEAM: target.name,
        TURBO_CACHE: `local:rw,remote:${target.mayWrite ? 'rw' : 'r'}`,
      },
      ...readNote(target),
    ),
  // Nx has no read-only setting, and ignores rejected writes.
  nx: (target) =>
    variables({
      NX_SELF_HOSTED_REMOTE_CACHE_SERVER: quoteIfNeeded(urlOf(target)),
      NX_SELF_HOSTED_REMOTE_CACHE_ACCESS_TOKEN: TOKEN,
    }),
  go: ({ name, origin }) => goSettings(name, origin),
}
