/**
 * How much of today's C++ builds `mesh with` distributes and caches. The project is ninja, from Debian's sources or
 * NINJA_SOURCES: once as C++23 with a precompiled header and cmake's scan for modules, and in part with each option line.
 * Each command is weighted by its CPU time without mesh. All outputs must equal those of that run.
 * Needs MESH_NEWER_COMPILERS. BENCH_CCACHES lists the ccache programs to compare with, separated by colons.
 */
import assert from 'node:assert/strict'
import { existsSync, readFileSync, writeFileSync } from 'node:fs'
import { basename, join } from 'node:path'
import * as z from 'zod'
import { openCluster } from '../../scripts/cluster.ts'
import { lastBuild, projectDirectory, succeeds, type Place } from '../../test/e2e/compiles.ts'
import { COMPILERS, openCase, OPTION_CASES } from '../../test/e2e/option-cases.ts'
import { NEWER_COMPILERS } from '../../test/support/needs.ts'
import { OPTION_LINES, type OptionLine } from '../../test/support/option-lines.ts'
import { PROGRAMS } from '../../test/support/programs.ts'
import {
  compared,
  figure,
  isChosen,
  type Context,
  type Figure,
  type Figures,
  type Subject,
} from '../subject.ts'
import { WarmClient } from '../support/warm-client.ts'

const CXX = { gcc: 'g++', clang: 'clang++' }
const PRECOMPILE = `function(precompile)
  target_precompile_headers(libninja PRIVATE <algorithm> <cstdint> <map> <memory> <set> <string> <unordered_map> <vector>)
  target_precompile_headers(ninja_test PRIVATE <cstdint> src/test.h)
endfunction()
cmake_language(DEFER CALL precompile)
`
const SOME_SOURCES = ['clean', 'eval_env', 'state', 'util']
/** gcc's precompiled headers are left out, because two runs of gcc never write the same one. */
const SUMS = String.raw`find . -type f ! -path '*/_CMakeLTOTest*' -regextype egrep -regex '.*(\.(o|dwo|pch|ddi)|/ninja|/ninja_test)' | sort | xargs sha256sum`
/** Makes each rule that names the compiler write its CPU time beside its output. */
const RECORD_TIMES = String.raw`sed -i '/^ *command = .*++ /s/$/ \&\& times > $out.times/' $(find . -name '*.ninja')`
const Commands = z.array(z.object({ command: z.string(), output: z.string() }))
const IS_COMPILE = /^\S*\+\+ .* -[cE] /

interface Build {
  readonly name: string
  /** Returns a bash command that writes build.ninja into the working directory. */
  readonly configure: (prefix: string) => string
  readonly targets: string
  readonly test?: string
}

const withCmake = (compiler: keyof typeof CXX, sources: string): Build => ({
  name: `C++23 with ${compiler}`,
  // clang records the times of the generated headers.
  configure: (
    prefix,
  ) => `${prefix} cmake -G Ninja -S ${sources} -DCMAKE_CXX_COMPILER=${CXX[compiler]} -DCMAKE_CXX_STANDARD=23 \\
    -DCMAKE_CXX_SCAN_FOR_MODULES=ON -DCMAKE_BUILD_TYPE=Debug -DCMAKE_PROJECT_ninja_INCLUDE=$PWD/../precompile.cmake
    touch -d 2001-01-01 CMakeFiles/*/cmake_pch.*`,
  targets: 'ninja ninja_test',
  test: './ninja_test',
})

const withLine = ({ name, compiler, setup, options }: OptionLine, sources: string): Build => ({
  name: `options of ${name}`,
  configure: () => `${setup}
cat > build.ninja <<END
rule cxx
  command = ${CXX[compiler]} ${options} -c \\$in -o \\$out
${SOME_SOURCES.map((one) => `build ${one}.o: cxx ${sources}/src/${one}.cc`).join('\n')}
END`,
  targets: '',
})

async function measure(
  place: Place,
  { name, configure, targets, test = '' }: Build,
  { log }: Context,
): Promise<Figures> {
  const env = { MESH_CC_CACHE: join(place.directory, `cache-${name.replaceAll(/\W/g, '')}`) }
  const bash = async (command: string): Promise<string> =>
    (
      await succeeds(
        place,
        `set -e; PATH=${NEWER_COMPILERS}/bin:$PATH; mkdir -p build; cd build; ${command}`,
        env,
      )
    ).stdout
  await bash(`find . -mindepth 1 -delete; ${configure('')}`)
  await bash(`${RECORD_TIMES}; ninja ${targets} >&2`)
  const steps = Commands.parse(JSON.parse(await bash('ninja -t compdb'))).flatMap(
    ({ command, output }) => {
      const path = join(place.directory, 'build', `${output}.times`)
      if (!existsSync(path)) return []
      const times = [...readFileSync(path, 'utf8').matchAll(/(\d+)m([\d.]+)s/g)]
      return [
        { command, seconds: times.reduce((sum, [, m, s]) => sum + Number(m) * 60 + Number(s), 0) },
      ]
    },
  )
  const expected = await bash(SUMS)
  const compiles = steps.filter(({ command }) => IS_COMPILE.test(command))
  const scans = steps.filter(({ command }) => command.includes('clang-scan-deps'))
  const secondsOf = (some: typeof steps): number => some.reduce((sum, one) => sum + one.seconds, 0)

  await bash(`find . -mindepth 1 -delete; ${configure('mesh with --')}`)
  const rebuild = async (): ReturnType<typeof lastBuild> => {
    await bash(`ninja -t clean; mesh with -- ninja ${targets} >&2`)
    const build = await lastBuild(place, env)
    log(`${name}: ${JSON.stringify([build.counts, build.local])}`)
    assert.equal(await bash(SUMS), expected)
    return build
  }
  const cold = await rebuild()
  assert.equal(cold.counts.remote + cold.counts.local, compiles.length)
  await bash(test)
  const warm = await rebuild()
  await bash('mesh cc --clear')
  const shared = await rebuild()
  const local = cold.local.flatMap(({ files }) => files.map((file) => `/${basename(file)}`))
  const remote = secondsOf(
    compiles.filter(({ command }) => !local.some((file) => command.includes(file))),
  )
  return {
    [`${name}: compiler runs`]: figure(compiles.length, 'runs'),
    [`${name}: their CPU time`]: figure(secondsOf(compiles), 's'),
    [`${name}: share on the mesh`]: figure((100 * remote) / secondsOf(compiles), '%'),
    ...(scans.length > 0 && {
      [`${name}: share, counting clang-scan-deps`]: figure(
        (100 * remote) / secondsOf([...compiles, ...scans]),
        '%',
      ),
    }),
    [`${name}: hits in a clean rebuild`]: figure(warm.counts.localHit, 'runs'),
    [`${name}: hits with an empty local cache`]: figure(shared.counts.remoteHit, 'runs'),
  }
}

/** Counts the option cases whose second run is all hits, with Debian's compilers. */
async function compareWithCcache(place: Place, { log }: Context): Promise<Figures> {
  const ccaches = (process.env['BENCH_CCACHES'] ?? 'ccache').split(':')
  const cached = new Map<string, number>()
  let total = 0
  for (const compiler of ['gcc', 'clang'] as const)
    for (const one of OPTION_CASES.filter(({ only }) => only?.test(compiler) !== false)) {
      using project = await openCase(place, one, COMPILERS[compiler])
      total += 1
      for (const [at, WRAP] of ['mesh cc', ...ccaches].entries()) {
        const cache = join(place.directory, `cache-${total}-${at}`)
        const CCACHE_SLOPPINESS = 'pch_defines,time_macros,include_file_mtime,include_file_ctime'
        const env = { WRAP, MESH_CC_CACHE: cache, CCACHE_DIR: cache, CCACHE_SLOPPINESS }
        await project.run(env)
        await project.run(env)
        const countHits = `$WRAP --print-stats | awk '/^(direct|preprocessed)_cache_hit/ { n += $2 } END { print n }'`
        const hits =
          at === 0
            ? (await lastBuild(place, env)).counts.localHit
            : Number((await project.bash(countHits, env)).stdout)
        if (hits === project.count) cached.set(WRAP, (cached.get(WRAP) ?? 0) + 1)
        else log(`${WRAP} does not cache ${compiler}: ${one.name}`)
      }
    }
  const figures: Record<string, Figure> = { 'option cases': figure(total, 'cases') }
  for (const ccache of ccaches) {
    const [version] = (await succeeds(place, `${ccache} --version`)).stdout.split('\n')
    figures[`cached, beside ${version}`] = compared(
      cached.get('mesh cc') ?? 0,
      'cases',
      cached.get(ccache) ?? 0,
    )
  }
  return figures
}

export const subject: Subject = {
  name: 'cc-options',
  whyNotSmall: 'it builds the sources of ninja many times',
  async run(context) {
    using project = projectDirectory()
    await using cluster = await openCluster('mesh-bench', {
      signal: context.signal,
      programs: PROGRAMS,
    })
    using warm = new WarmClient(cluster)
    const node = await cluster.start({ name: 'one', role: 'root,worker,store' })
    const { PATH = '', NINJA_SOURCES } = process.env
    const env = {
      ...warm.env,
      PATH,
      HOME: project.path,
      MESH_SOCKET: node.file.socket,
      MESH_CC_LOCAL_CPUS: '0',
    }
    const place = { directory: project.path, env }
    if (NINJA_SOURCES === undefined)
      await succeeds(place, `${import.meta.dirname}/../redis/fetch.sh . ninja-build`)
    const sources = NINJA_SOURCES ?? join(project.path, 'ninja-build')
    writeFileSync(join(project.path, 'precompile.cmake'), PRECOMPILE)
    await succeeds(place, 'mesh run -- true')
    const builds = [
      withCmake('gcc', sources),
      withCmake('clang', sources),
      ...OPTION_LINES.map((line) => withLine(line, sources)),
    ]
    const figures: Record<string, Figure> = {}
    for (const build of builds.filter(({ name }) => isChosen(name)))
      Object.assign(figures, await measure(place, build, context))
    return isChosen('ccache')
      ? { ...figures, ...(await compareWithCcache(place, context)) }
      : figures
  },
}
