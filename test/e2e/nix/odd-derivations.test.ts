/** A derivation that Nix takes stops no other, and never counts against a worker. */
import assert from 'node:assert/strict'
import { existsSync, mkdirSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { uniqueDerivationName } from '../../../src/nix/graphs/derivation-graph.ts'
import { parseDerivation } from '../../../src/nix/derivations/derivation-text.ts'
import { outputVariableOf } from '../../../src/nix/derivations/job-names.ts'
import { outputFileName } from '../../../src/client/outputs/output-directory.ts'
import { MESH_SERVE } from '../../support/programs.ts'
import { openMesh, submitted } from '../meshes.ts'
import { FIRST_SEED } from '../../support/sample.ts'
import { openNix, type Nix } from './nix.ts'
import { drawOddDerivations, ODD, type OddDerivation } from './odd-derivations.ts'

const SEED = String(FIRST_SEED + 1)
const PAIRS = 15

/** Returns undefined if Nix does not take the expression. */
async function instantiate(nix: Nix, expression: string): Promise<string | undefined> {
  const text = `with import ./prelude.nix; let ${ODD} in ${expression}`
  const { code, stdout } = await nix.run('nix-instantiate', ['-E', text])
  return code === 0 ? stdout.trim().split('!')[0] : undefined
}

const outputsOf = (nix: Nix, drv: string): readonly { name: string; path: string }[] =>
  parseDerivation(readFileSync(nix.root + drv, 'latin1'), drv).outputs

test('nix: odd derivations are built as by Nix, or fail alone', async (t) => {
  await using mesh = await openMesh(t)
  const nix = openNix(t, mesh.directory)
  if (nix === undefined) return
  mkdirSync(join(mesh.directory, 'latin'))
  writeFileSync(Buffer.from(join(mesh.directory, 'latin/é'), 'latin1'), '')
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const desk = mesh.desk(node)
  const taken = new Set<string>()
  const targets: (OddDerivation & { drv: string; name: string })[] = []
  for (const drawn of drawOddDerivations(SEED, PAIRS)) {
    const drv = await instantiate(nix, drawn.expression)
    assert(drv !== undefined || drawn.labels.length > 1, `Nix does not take ${drawn.labels[0]}`)
    if (drv !== undefined) targets.push({ ...drawn, drv, name: uniqueDerivationName(drv, taken) })
  }

  // mesh builds first, so that it cannot take an output from the local store.
  const results = join(mesh.directory, 'results')
  const files = targets.map(({ drv }) => nix.root + drv)
  const submit = await desk.mesh('submit', '-k', '--no-wait', '--json', '-o', results, ...files)
  assert.equal(submit.code, 1, submit.stderr)
  const { failures, leftOut = [] } = submitted(submit)
  const problems: string[] = []
  for (const { labels, drv, name, isBuilt } of targets) {
    const own = await nix.run('nix-store', ['-r', drv])
    const failure = failures.find((one) => one.name === name)
    const error = failure
      ? `${failure.code}: ${failure.message}`
      : leftOut.find(({ target }) => target === name)?.message
    const differs = (output: { name: string; path: string }): boolean =>
      !readFileSync(join(results, outputFileName(name, outputVariableOf(output.name)))).equals(
        readFileSync(nix.root + output.path),
      )
    const report = (problem: string): number => problems.push(`${labels.join(' + ')}: ${problem}`)
    if (isBuilt && labels.length === 1) assert.equal(own.code, 0, own.stderr)
    if (failure !== undefined && !/^MESH0(?:30[12]|4)/.test(failure.code)) report(`${error}`)
    else if (error !== undefined && isBuilt && own.code === 0)
      report(`only Nix builds it: ${error}`)
    else if (error === undefined && own.code === 0 && outputsOf(nix, drv).some(differs))
      report("its outputs differ from Nix's")
    else if (error === undefined && own.code !== 0) report(`only mesh builds it: ${own.stderr}`)
  }
  assert.deepEqual(problems, [], `seed ${SEED}`)
  const [worker] = JSON.parse((await desk.mesh('nodes', '--json')).stdout)
  assert.equal(worker.state, 'ready')

  await t.test('a drop takes all outputs of a wide derivation', async () => {
    const outputs = outputsOf(nix, targets[1]?.drv ?? '')
    const dropped = await desk.mesh('drop', '--json', outputs[7]?.path ?? '')
    assert.deepEqual(
      outputs.filter(({ path }) => !dropped.stdout.includes(path)),
      [],
      dropped.stderr,
    )
  })

  await t.test('targets whose files would have one name are both written', async () => {
    const drvs = [
      await instantiate(nix, 'odd { name = "a"; outputs = [ "dev" ]; }'),
      await instantiate(nix, 'odd { name = "a.dev"; }'),
    ].map((drv) => `${nix.root}${drv}`)
    const out = join(mesh.directory, 'both')
    const { code, stderr } = await desk.mesh('submit', '-o', out, ...drvs)
    assert.equal(code, 0, stderr)
    assert.equal(readdirSync(out).filter((name) => name.startsWith('a.dev')).length, 2)
  })

  await t.test('a local output that mesh cannot store fails alone', async () => {
    const script = String.raw`''${'${bb}'} mkdir $out; echo > $out/$(printf '\351')''`
    const latin = (await instantiate(nix, `mk "latin" { } ${script}`)) ?? ''
    const plain = (await instantiate(nix, 'odd { name = "plain"; }')) ?? ''
    await nix.lines('nix-store', '-r', latin, plain)
    const ran = await desk.mesh('submit', '-k', '--json', nix.root + latin, nix.root + plain)
    const ended = submitted(ran)
    assert.match(ran.stderr, /an output in the local store is not used/)
    assert.deepEqual(
      ended.failures.map(({ name, code }) => [name, code]),
      [['latin', 'MESH0408']],
    )
    assert.deepEqual(Object.keys(ended.outputs), ['plain'])
  })

  const env = { MESH_SOCKET: node.file.socket }
  const url = `ssh-ng://localhost?remote-program=${MESH_SERVE}`
  /** Returns a derivation that mesh refuses, and one of 70 outputs. */
  const pairFor = async (name: string): Promise<[string, string]> => [
    (await instantiate(nix, `odd { name = "twins-${name}"; outputs = [ "a-b" "a_b" ]; }`)) ?? '',
    (await instantiate(nix, `odd { name = "${name}"; outputs = builtins.genList toString 70; }`)) ??
      '',
  ]

  await t.test('a remote store builds the targets beside a refused one', async () => {
    const [refused, wide] = await pairFor('store')
    await nix.run('nix', ['copy', '--derivation', '--to', url, refused, wide], env)
    const built = await nix.run('nix-store', ['--store', url, '-r', '-k', refused, wide], env)
    assert.match(built.stderr, /twins-store\.drv has the outputs "a-b" and "a_b"/)
    assert.notEqual(built.code, 0)
    const paths = outputsOf(nix, wide).map(({ path }) => path)
    const valid = await nix.run('nix-store', ['--store', url, '--check-validity', ...paths], env)
    assert.equal(valid.code, 0, valid.stderr)
  })

  await t.test('a remote builder builds the targets beside a refused one', async () => {
    const [refused, wide] = await pairFor('builder')
    const builders = ['-j0', '--builders', `${url} x86_64-linux,aarch64-linux - 2`]
    const built = await nix.run('nix-store', ['-r', '-k', ...builders, refused, wide], env)
    assert.match(built.stderr, /twins-builder\.drv has the outputs "a-b" and "a_b"/)
    assert(
      outputsOf(nix, wide).every(({ path }) => existsSync(nix.root + path)),
      built.stderr,
    )
  })
})
