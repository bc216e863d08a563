/** Clients of the Remote Execution API, unmodified: a new Bazel, and the tools of BuildBox. */
import assert from 'node:assert/strict'
import { writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { test } from 'node:test'
import { openMesh } from '../e2e/meshes.ts'
import { Userland } from './userland.ts'

test('reapi: the newest Bazel builds on the mesh', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  writeFileSync(join(mesh.directory, 'WORKSPACE'), '')
  const rule = 'genrule(name = "made", outs = ["made.txt"], cmd = "echo it is made > $@")\n'
  writeFileSync(join(mesh.directory, 'BUILD'), rule)
  const server = node.file.http?.replace('http:', 'grpc:')
  const built = await new Userland(mesh.directory).run(
    `cd ${mesh.directory}; trap 'bazel shutdown' EXIT
    bazel build --noenable_bzlmod --enable_workspace --remote_executor=${server} //:made
    cat bazel-bin/made.txt`,
    { HOME: mesh.directory, USER: 'root' },
  )
  assert.equal(built.code, 0, built.stderr)
  assert.equal(built.stdout, 'it is made\n')
  assert.match(built.stderr, /\b1 remote\b/)
})

test('reapi: recc compiles on the mesh, and trexe detaches from one action and cancels another', async (t) => {
  await using mesh = await openMesh(t)
  const node = await mesh.start({ name: 'one', role: 'root,worker,store' })
  const tools = new Userland(mesh.directory)
  const server = node.file.http ?? ''
  const ran = async (script: string): Promise<string> => {
    const { code, stdout, stderr } = await tools.run(`cd ${mesh.directory}; ${script}`, {
      RECC_SERVER: server,
    })
    assert.equal(code, 0, stderr)
    return stdout
  }
  writeFileSync(join(mesh.directory, 'seven.h'), '#define SEVEN 7\n')
  const source = '#include "seven.h"\nint main(void) { return SEVEN; }\n'
  writeFileSync(join(mesh.directory, 'main.c'), source)
  assert.equal(await ran('recc gcc -c main.c; gcc main.o; ./a.out || echo $?'), '7\n')

  const trexe = `trexe --remote=${server}`
  const left = await ran(
    `name=$(${trexe} --output-path=out --no-wait -- /bin/sh -c 'sleep 2; echo late > out')
      sleep 3; ${trexe} --operation=$name --wait --d=made >&2; cat made/out`,
  )
  assert.equal(left, 'late\n')
  const name = await ran(`${trexe} --no-wait -- /bin/sh -c 'sleep 100'`)
  await ran(`${trexe} --operation=${name.trim()} --cancel`)
  const { stdout } = await mesh.desk(node).mesh('wait', name.trim(), '--json')
  assert.match(stdout, /"state":"cancelled"/)
})
