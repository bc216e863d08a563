/** Runs the cases of shared-rules.ts against the compiled C programs and against the TypeScript. */
import assert from 'node:assert/strict'
import { isUtf8 } from 'node:buffer'
import { once } from 'node:events'
import { chownSync, existsSync, mkdirSync, rmSync } from 'node:fs'
import { createServer } from 'node:net'
import { join } from 'node:path'
import { test } from 'node:test'
import { systemClock } from '../../../src/base/clock.ts'
import { EXIT, MeshError } from '../../../src/base/errors.ts'
import { shellQuote } from '../../../src/base/quote.ts'
import { needsCpu } from '../../../src/cli/commands/cc.ts'
import { findCommandSpec } from '../../../src/cli/dispatch/run-command-line.ts'
import { readArguments, type Arguments } from '../../../src/client/invocation/command.ts'
import { findSocket } from '../../../src/client/remote/find-socket.ts'
import { inspectBuildDirectory } from '../../../src/compile/build/build-directory.ts'
import { parseCompileCommand } from '../../../src/compile/cc/command/compile-command.ts'
import { mayWarn, sourceAmong } from '../../../src/compile/driver/fallback.ts'
import { spareDirectory } from '../../../src/compile/local/cache-directory.ts'
import { LAUNCHER_MARKER, withoutLaunchers } from '../../../src/compile/local/launcher-path.ts'
import { settingsOf } from '../../../src/compile/local/settings.ts'
import { parseRustCommand } from '../../../src/compile/rust/inputs/command.ts'
import { metadataNoticeEnd } from '../../../src/compile/rust/job/outputs.ts'
import { shell, succeeds } from '../../e2e/compiles.ts'
import { lacks } from '../../support/needs.ts'
import { withWarmProcess } from '../../support/warm-process.ts'
import { PEER_ID } from '../fake-daemon.ts'
import { Workplace } from '../mesh-process.ts'
import { BareClient, type Env } from './bare-client.ts'
import { encodeFrame, type Frame } from './scripted-server.ts'
import * as rules from './shared-rules.ts'

const options = { skip: lacks('bash', 'cc') }
const NO_SERVER = { MESH_WARM: '0' }
const framesOf = (...frames: readonly Frame[]): Env => ({ FRAMES: JSON.stringify(frames) })
/** The server accepts the command, and hangs up. */
const LOST_SERVER = framesOf(['A', ''])

/** Asserts that both languages give the last item of each row, and shows all rows in which one does not. */
async function agree<Row extends readonly unknown[]>(
  rows: readonly Row[],
  languages: Record<'c' | 'typescript', (row: Row) => unknown>,
): Promise<void> {
  const wrong: string[] = []
  for (const row of rows)
    for (const [language, decide] of Object.entries(languages)) {
      const result = JSON.stringify(await decide(row))
      if (result !== JSON.stringify(row.at(-1)))
        wrong.push(`${JSON.stringify(row)}: ${language} gives ${result}`)
    }
  assert.deepEqual(wrong, [])
}

const argumentsOf = (command: string, line: string): Arguments =>
  readArguments(findCommandSpec([command]) ?? assert.fail(command), line.split(' '))

test('C and TypeScript: the same settings allow the fallback', options, async () => {
  using client = new BareClient()
  await agree(rules.FALLBACKS, {
    async c([env]) {
      const { code } = await client.run('cc gcc -c a.c', { ...env, ...LOST_SERVER })
      assert(code === EXIT.ok || code === EXIT.unavailable, `${code}`)
      return code === EXIT.ok
    },
    typescript: ([env]) => settingsOf(env).hasFallback,
  })
})

test('C and TypeScript: the fallback is silent for the same sources', options, async () => {
  using client = new BareClient()
  const { place } = client
  for (const [name, size] of Object.entries(rules.SOURCE_BYTES))
    place.write(name, '\n'.repeat(size))
  const context = { cwd: place.directory, stderr: { isTty: false } }
  await agree(rules.WARNINGS, {
    c: async ([command]) =>
      (await client.run(`cc ${command}`, LOST_SERVER)).stderr.startsWith('mesh cc: compiled here'),
    typescript: ([command]) => mayWarn(context, sourceAmong(command.split(' '))),
  })
})

test('C client: a silent fallback does not use up the one warning', options, async () => {
  using client = new BareClient()
  client.place.write('broken', '')
  const warns = async (name: string): Promise<boolean> =>
    (await client.run(`cc rustc ${name}`)).stderr.includes('does not start')
  assert.deepEqual(
    [await warns('a'), await warns('a.rs'), await warns('b.rs')],
    [false, true, false],
  )
})

test('C and TypeScript: the client runs only calls that Node runs unchanged', options, async () => {
  using client = new BareClient()
  const kindOf = (words: readonly string[]): string => {
    if ((parseRustCommand(words) ?? parseCompileCommand(words, '/')) !== undefined) return 'compile'
    return needsCpu(words) ? 'link' : 'neither'
  }
  for (const [command, kind] of rules.CALLS) {
    const { stdout } = await client.run(`cc ${command}`, NO_SERVER)
    assert.deepEqual(
      [stdout.trim(), kindOf(command.split(' '))],
      kind === 'probe' ? [command, 'neither'] : ['node', kind],
      command,
    )
  }
})

test('C and TypeScript: Node gets only the arguments that it can decode', options, async () => {
  using client = new BareClient()
  await agree(rules.ENCODINGS, {
    async c([hex]) {
      const word = `$'${hex.replaceAll(/../g, String.raw`\x$&`)}'`
      return (await client.run(`cc gcc -c a.c -DA=${word}`, NO_SERVER)).stdout === 'node'
    },
    typescript: ([hex]) => isUtf8(Buffer.from(hex, 'hex')),
  })
})

test('C and TypeScript: options hide neither the command nor the compiler', options, async () => {
  using client = new BareClient()
  await agree(rules.COMPILERS, {
    c: async ([args]) => (await client.run(`cc ${args}`, LOST_SERVER)).stdout,
    typescript: ([args]) => argumentsOf('cc', args).operands.join(' '),
  })
  await agree(rules.COMMANDS, {
    // The last flag tells the server that the command is a compile or a build.
    c: async ([line]) => (await client.run(line)).stdout.endsWith(' 1'),
    typescript: ([line]) =>
      /^(?:cc|thinlto|with|make)$/.test(findCommandSpec(line.split(' '))?.name ?? ''),
  })
})

test('C and TypeScript: both see when rustc has announced the metadata', options, async () => {
  using client = new BareClient()
  const again = '{"artifact":"again.rmeta","emit":"metadata"}'
  await agree(rules.NOTICES, {
    // After a notice, the client drops the notice of the program that it then runs.
    async c([pieces]) {
      const frames = framesOf(...pieces.map((piece) => ['2', piece] as const), [
        'L',
        `sh\0-c\0echo '${again}' >&2; echo end >&2\0`,
      ])
      const { stderr } = await client.run('cc rustc a.rs', frames)
      assert(stderr.endsWith('end\n'), stderr)
      return !stderr.includes(again)
    },
    typescript: ([pieces]) => metadataNoticeEnd(Buffer.from(pieces.join(''))) > 0,
  })
})

test('C and TypeScript: the same launchers are hidden from the same tools', options, async () => {
  using client = new BareClient()
  const { place } = client
  await agree(rules.PATHS, {
    c: ([path]) => client.pathOfTool('cmake', path),
    typescript: ([path]) => withoutLaunchers(path),
  })
  for (const name of rules.CMAKE_DIRECTORIES) place.write(`${name}/CMakeCache.txt`, '\n')
  await agree(rules.BUILD_TOOLS, {
    c: async ([command]) => (await client.pathOfTool(command, `${LAUNCHER_MARKER}1:/a`)) === '/a',
    typescript: ([command]) => inspectBuildDirectory(command.split(' '), place.directory).usesCmake,
  })
})

test("C and TypeScript: only the user's own runtime directory is used", options, async () => {
  using client = new BareClient()
  const runtime = join(client.place.directory, 'runtime')
  const isUsedBy = async (kind: string, use: (env: Env) => unknown): Promise<boolean> => {
    rmSync(runtime, { recursive: true, force: true })
    if (kind !== 'missing') mkdirSync(runtime)
    if (kind === "another user's") chownSync(runtime, 65534, 65534)
    await use({ XDG_RUNTIME_DIR: kind === 'relative' ? 'runtime' : runtime })
    return existsSync(join(runtime, 'mesh'))
  }
  // Without this file, the client leaves no marker in the directory that it takes instead.
  rmSync(join(client.place.directory, 'cli/warm/warm-main.js'))
  // Only root can write to another user's directory.
  const isRoot = process.geteuid?.() === 0
  await agree(
    rules.RUNTIME_DIRECTORIES.filter(([kind]) => isRoot || kind !== "another user's"),
    {
      c: ([kind]) => isUsedBy(kind, (env) => client.run('version', env)),
      typescript: ([kind]) => isUsedBy(kind, spareDirectory),
    },
  )
})

test("C and TypeScript: both restore the caller's environment", options, async () => {
  using client = new BareClient()
  const module = join(import.meta.dirname, '../../../src/cli/terminal/caller-environment.ts')
  const print = `for (const pair of Object.entries(require(${JSON.stringify(module)}).callerEnvironment())) console.log(pair.join('='))`
  const printedBy = async (given: string, command: string): Promise<Env> => {
    const { stdout } = await succeeds(client.place, `exec env -i ${given} ${command}`)
    return Object.fromEntries(stdout.match(/.+/g)?.map((line) => line.split(/=(.*)/, 2)) ?? [])
  }
  await agree(rules.ENVIRONMENTS, {
    c: ([given]) => printedBy(given, `${client.command} cc /usr/bin/env`),
    typescript: ([given]) =>
      printedBy(given, [process.execPath, '-e', print].map(shellQuote).join(' ')),
  })
})

test('C and TypeScript: a command ends with the same status', options, async () => {
  using place = new Workplace({ MESH_CC_LOCAL: '1', MESH_DATA: 'missing' })
  using _ = withWarmProcess(place)
  await agree(rules.EXITS, {
    c: async ([line]) => (await shell(place, line)).code,
    typescript: async ([line]) => (await shell(place, line, NO_SERVER)).code,
  })
})

/** Starts a daemon that tells mesh-serve the name of its data directory. */
async function listenIn(place: Workplace, name: string): Promise<AsyncDisposable> {
  const socket = join(place.directory, name, 'api.sock')
  const info = { v: 1, name: 'n', peerId: PEER_ID, listen: [], http: '', protocols: [] }
  place.write(`${name}/node.json`, JSON.stringify({ ...info, socket, pid: process.pid }))
  const server = createServer((connection) => {
    connection.on('error', () => undefined).write('HTTP/1.1 200 OK\r\n\r\n')
    connection.resume().end(encodeFrame(['\u0001', name]))
  })
  await once(server.listen(socket), 'listening')
  return server
}

test('C and TypeScript: mesh-serve finds the same daemon as mesh', options, async () => {
  using place = new Workplace({ XDG_DATA_HOME: '' })
  await using daemons = new AsyncDisposableStack()
  for (const name of rules.DATA_DIRECTORIES) daemons.use(await listenIn(place, name))
  const cwd = place.directory
  const expanded = (env: Env): Env =>
    Object.fromEntries(Object.entries(env).map(([key, text]) => [key, text.replace('$HOME', cwd)]))
  await agree(rules.DAEMONS, {
    async c([args, env]) {
      const words = args.split(' ').map(shellQuote).join(' ')
      return (
        (await shell(place, `mesh-serve ${words} </dev/null`, expanded(env))).stdout || undefined
      )
    },
    async typescript([args, env]) {
      const context = { clock: systemClock(), cwd, env: { ...place.env, ...expanded(env) } }
      try {
        const socket = await findSocket(context, argumentsOf('nix-serve', args))
        return socket.slice(`${cwd}/`.length, -'/api.sock'.length)
      } catch (error) {
        if (error instanceof MeshError) return undefined
        throw error
      }
    },
  })
})

test('C and TypeScript: Nix gets the same from a response', options, async () => {
  using place = new Workplace({ MESH_SOCKET: 'node.sock' })
  const relayedBy = async (program: string, status: number, frames: readonly Frame[]) => {
    await using server = createServer((connection) => {
      let request = ''
      connection.on('error', () => undefined).write(`HTTP/1.1 ${status} Status\r\n\r\n`)
      if (status !== 200)
        connection.end(JSON.stringify({ status, code: 'MESH0102', title: '', detail: 'reason' }))
      connection.on('data', (bytes: Buffer) => {
        if ((request += String(bytes)).endsWith('\r\n0\r\n\r\n'))
          connection.end(Buffer.concat(frames.map(encodeFrame)))
      })
    })
    await once(server.listen(join(place.directory, 'node.sock')), 'listening')
    const { code, stdout, stderr } = await shell(place, `${program} </dev/null`)
    return [code, stdout, stderr.includes('reason')]
  }
  await agree(rules.RESPONSES, {
    c: ([status, frames]) => relayedBy('mesh-serve', status, frames),
    typescript: ([status, frames]) => relayedBy('mesh nix-serve', status, frames),
  })
})
