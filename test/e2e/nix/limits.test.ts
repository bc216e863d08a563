/** The limits of a Nix build: from options of `mesh submit`, from a package's `meta`, and from Nix itself. */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { promisify } from 'node:util'
import { test } from 'node:test'
import { DryRun } from '../../../src/wire/api/api.ts'
import { MESH, MESH_SERVE } from '../../support/programs.ts'
import { openMesh } from '../meshes.ts'
import { openNix } from './nix.ts'

const HOUR_MS = 3600_000
const LONGEST_MS = 30 * 24 * HOUR_MS

test('nix: options and packages set the limits of builds', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const env = { MESH_SOCKET: node.file.socket }
  const [top = ''] = await nix.lines(
    'nix-instantiate',
    '-E',
    'with import ./prelude.nix; mk "top" { } "echo ${mk "below" { } "echo > $out"} > $out"',
  )
  const limitsOf = async (meta: unknown, ...options: string[]): Promise<unknown> => {
    const args = ['submit', '-', '--dry-run', '--json', ...options]
    const running = promisify(execFile)(MESH, args, {
      env: { ...process.env, ...env, NIX_CONFIG: 'substitute = false' },
    })
    const drvPath = nix.root + top
    const lines = [
      { attr: 'top', drvPath, meta },
      { attr: 'alias', drvPath },
    ]
    running.child.stdin?.end(lines.map((line) => JSON.stringify(line)).join('\n'))
    const { stdout } = await running
    const { derivations } = DryRun.parse(JSON.parse(stdout))
    return Object.fromEntries(
      derivations.map(({ name, run }) => [name.split('-')[0], [run.timeoutMs, run.maxSilentMs]]),
    )
  }
  const usual = [10 * HOUR_MS, HOUR_MS]
  assert.deepEqual(await limitsOf({ timeout: 172_800, maxSilent: '7200' }), {
    top: [48 * HOUR_MS, 2 * HOUR_MS],
    below: [48 * HOUR_MS, 2 * HOUR_MS],
  })
  assert.deepEqual(await limitsOf({ timeout: 'long', maxSilent: 1e9 }), {
    top: [10 * HOUR_MS, LONGEST_MS],
    below: [10 * HOUR_MS, LONGEST_MS],
  })
  assert.deepEqual(await limitsOf({ timeout: 5 }), { top: [5000, HOUR_MS], below: usual })
  assert.deepEqual(await limitsOf({ timeout: 5 }, '--timeout', '0', '--max-silent-time=1h30'), {
    top: [LONGEST_MS, 1.5 * HOUR_MS],
    below: [LONGEST_MS, 1.5 * HOUR_MS],
  })

  const desk = mesh.desk(node)
  const [slow = ''] = await nix.lines('nix-instantiate', 'slow.nix')
  const silent = await desk.mesh('submit', nix.root + slow, '--max-silent-time', '1')
  assert.equal(silent.code, 1)
  assert.match(silent.stderr, /printed nothing for --max-silent-time \(1 s\)/)
  const wrong = await desk.mesh('submit', nix.root + slow, '--timeout', 'long')
  assert.equal(wrong.code, 2)
  assert.match(wrong.stderr, /--timeout long: expected seconds, a time such as 90m/)

  // The limit of silence is longer than a job can have.
  const builders = `ssh://localhost?remote-program=${MESH_SERVE} x86_64-linux,aarch64-linux`
  const limits = ['--timeout', '1', '--max-silent-time', '999999999']
  const late = await nix.run(
    'nix-build',
    ['slow.nix', '-j0', '--builders', builders, ...limits],
    env,
  )
  assert.match(late.stderr, /ran longer than --timeout \(1 s\)/)
})
