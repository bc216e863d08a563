/** A mesh and small projects for the tests of `mesh with --tests`. */
import { mkdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { TestContext } from 'node:test'
import { z } from 'zod'
import { withWarmProcess } from '../support/warm-process.ts'
import { projectDirectory, shell, succeeds } from './compiles.ts'
import { openMesh, startPair } from './meshes.ts'

type Texts = Readonly<Record<string, string>>

/** The worker has two CPUs, and a job sees none of its files. */
export async function openTestFarm(t: TestContext, rootArgs: readonly string[] = []) {
  await using stack = new AsyncDisposableStack()
  const mesh = stack.use(await openMesh(t))
  const root = await mesh.start({ name: 'root', role: 'root', args: [...rootArgs] })
  const { desk } = await startPair(mesh, root, { isSealed: true })
  const top = stack.use(projectDirectory())
  stack.use(withWarmProcess(desk))
  // With any but the usual variables, all tests would stay local until a command has chosen.
  for (const name of ['NIX_CONFIG', 'GUIX_BUILD_OPTIONS', 'NODE_COMPILE_CACHE'])
    delete desk.env[name]
  let count = 0

  function newProject(files: Texts, env: Texts = {}) {
    const directory = join(top.path, `p${(count += 1)}`)
    const log = `${directory}.log`
    for (const [path, text] of Object.entries(files)) {
      mkdirSync(dirname(join(directory, path)), { recursive: true })
      writeFileSync(join(directory, path), text, { mode: text.startsWith('#!') ? 0o755 : 0o644 })
    }
    const place = { directory, env: { ...desk.env, MESH_CC_LOG: log, ...env } }
    return {
      place,
      read: (path: string) => readFileSync(join(directory, path), 'utf8'),
      /** `places` has `remote` for each test that mesh has started, or the reason why it ran here. */
      run: async (command: string) => {
        rmSync(log, { force: true })
        writeFileSync(log, '')
        const said = await shell(place, command)
        const decisions = readFileSync(log, 'utf8')
        const ends = decisions.matchAll(/^\S+ \S+ (.+) \+[\d.]+ ms: (?:remote: .*|local: (.*))$/gm)
        const places = Object.fromEntries(
          ends.map(([, name, reason]) => [name, reason ?? 'remote']),
        )
        return { ...said, decisions, places }
      },
    }
  }

  /** Each of `tests` is a shell script that runs in the build directory. `more` is code of cmake. */
  async function newCmakeProject(tests: Texts, more = '', files: Texts = {}, env: Texts = {}) {
    const names = Object.keys(tests)
    const lines = names.map((name) => `add_test(${name} \${CMAKE_SOURCE_DIR}/t/${name}.sh)\n`)
    const project = newProject(
      {
        ...files,
        ...Object.fromEntries(
          names.map((name) => [`t/${name}.sh`, `#!/bin/sh -e\n${tests[name]}\n`]),
        ),
        'CMakeLists.txt': `cmake_minimum_required(VERSION 3.18)\nproject(p NONE)\nenable_testing()\n${lines.join('')}${more}`,
      },
      env,
    )
    await succeeds(project.place, 'cmake -B out')
    return project
  }

  const kept = stack.move()
  return {
    nodes: mesh.directory,
    top,
    newProject,
    newCmakeProject,
    [Symbol.asyncDispose]: () => kept.disposeAsync(),
  }
}

/** The verdict of each test in the output of ctest. */
export const verdictsIn = (stdout: string): Record<string, string> =>
  Object.fromEntries(
    stdout
      .matchAll(/Test +#\d+: (\S+) \.* *\**(.*?(?:Regex=\[[^\]]*\])?) +[\d.]+ sec$/gm)
      .map(([, name, verdict]) => [name, verdict]),
  )

const MesonLine = z.object({ name: z.string(), result: z.string() })

/** The verdict of each test in meson's `testlog.json`. Newer versions put the project before a name. */
export const mesonVerdictsIn = (log: string): Record<string, string> =>
  Object.fromEntries(
    log
      .split('\n')
      .filter((line) => line !== '')
      .map((line) => MesonLine.parse(JSON.parse(line)))
      .map(({ name, result }) => [name.replace(/^p:/, ''), result]),
  )

export const allOf = (names: Iterable<string>, value: string) =>
  Object.fromEntries(Array.from(names, (name) => [name, value]))
