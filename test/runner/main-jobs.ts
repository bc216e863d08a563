/**
 * The tests that `npm test` runs beside the unit tests: each main job of mesh from end to end. They need only make and
 * a C compiler. A row changes when the product gains or loses a main job.
 */

/** For each file, how the titles begin. */
export const MAIN_JOBS: Readonly<Record<string, readonly string[]>> = {
  // A graph, without a daemon and on a mesh.
  'test/e2e/standalone.test.ts': ["standalone: the README's first line builds a program"],
  'test/e2e/contracts.test.ts': ['contracts: submit, jobs, nodes, put and get keep their output'],
  // A sandbox, and a machine that has none.
  'test/e2e/isolation.test.ts': ['isolation: a sandboxed build can access nothing'],
  'test/e2e/no-sandbox.test.ts': ['no sandbox: a hermetic graph fails without a daemon'],
  // Compiles and their cache.
  'test/e2e/cc.test.ts': ['cc: mesh make matches plain make'],
  'test/e2e/make-defaults.test.ts': ['make with default settings: objects equal those of plain'],
  // A named cache over HTTP.
  'test/e2e/cache-commands.test.ts': ['cache commands: a cache is created'],
  // Remote execution for Bazel.
  'test/e2e/bazel/protocol.test.ts': ['reapi: salt, timeout and skip_cache_lookup'],
  // A tree of nodes, and the log of a job on another node.
  'test/e2e/tree.test.ts': ['tree: a worker behind two relays runs jobs'],
  'test/e2e/logs.test.ts': ['logs: a running build on another node is followed'],
  // Access rules.
  'test/e2e/rights.test.ts': ['rights: every listener denies non-members'],
  // A crash, and a damaged store.
  'test/e2e/survive-root.test.ts': ['survive-root: a killed root restarts'],
  'test/e2e/rot.test.ts': ['bit rot: when a worker finds a corrupt blob'],
}
