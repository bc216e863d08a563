/**
 * The resident process's memory while it passes a suite of 10,000 tests to a worker. As under `gtest_discover_tests`,
 * they are cases of one program. Each reads its own file and writes another. None has a recorded time, and local CPUs are off.
 */
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import * as z from 'zod'
import { openCluster, run } from '../../scripts/cluster.ts'
import { startSmallMesh } from '../../scripts/small-mesh.ts'
import { MESH, PROGRAMS } from '../../test/support/programs.ts'
import { figure, sized, type Subject } from '../subject.ts'
import { ownCpuSeconds, peakResidentBytes } from '../support/processes.ts'
import { WarmClient } from '../support/warm-client.ts'

const COUNT = sized(10_000, 4)
const CMAKE_LISTS = `cmake_minimum_required(VERSION 3.18)
project(suite C)
enable_testing()
add_executable(cases cases.c)
file(MAKE_DIRECTORY \${CMAKE_BINARY_DIR}/results)
foreach(at RANGE 1 ${COUNT})
  add_test(NAME case\${at} COMMAND cases \${CMAKE_SOURCE_DIR}/data/\${at} results/\${at})
endforeach()
`
const CASES = `#include <stdio.h>
int main(int count, char **words) {
  FILE *in = fopen(words[1], "r"), *out = fopen(words[2], "w");
  return !in || !out || fputc(fgetc(in), out) == EOF;
}`
const Stats = z.object({ build: z.object({ tests: z.object({ remote: z.number() }) }) })

export const subject: Subject = {
  name: 'suite',
  async run({ signal, log }) {
    using top = mkdtempDisposableSync('/var/tmp/mesh-suite-')
    const project = join(top.path, 'project')
    mkdirSync(join(project, 'data'), { recursive: true })
    writeFileSync(join(project, 'CMakeLists.txt'), CMAKE_LISTS)
    writeFileSync(join(project, 'cases.c'), CASES)
    for (let at = 1; at <= COUNT; at += 1) writeFileSync(join(project, `data/${at}`), `${at}\n`)
    await using cluster = await openCluster('mesh-bench', { signal, programs: PROGRAMS })
    const { dev } = await startSmallMesh(cluster, { workerCount: 1, cpus: 2 })
    using resident = new WarmClient(dev)
    const env = {
      ...resident.env,
      MESH_SOCKET: dev.file.socket,
      MESH_CC_CACHE: join(top.path, 'cache'),
    }
    const shell = async (script: string): Promise<string> => {
      const ended = await run('sh', ['-ec', script], { cwd: project, env }, signal)
      if (ended.code !== 0) throw new Error(`${script} ended with ${ended.code}: ${ended.stderr}`)
      log(ended.stderr)
      return ended.stdout
    }
    await shell(
      `${MESH} with -- cmake -B out; git init -q; git add . ':!out'; ${MESH} with -- cmake --build out -j`,
    )
    await shell(`${MESH} with --tests --drop-env all -- ctest --test-dir out -Q -j 18`)
    const { tests } = Stats.parse(JSON.parse(await shell(`${MESH} cc --stats --json`))).build
    const [pid = 0] = resident.pids
    return {
      'tests that ran on the worker': figure((100 * tests.remote) / COUNT, '%'),
      'peak memory of the resident process': figure(peakResidentBytes(pid) / 2 ** 20, 'MiB'),
      'its CPU time for a test': figure((1000 * ownCpuSeconds(pid)) / COUNT, 'ms'),
    }
  },
}
