/** Runs a Bazel of scripts/newer-bazel.sh without a module registry, with `bazel_tools` reduced to what tests need. */
import { spawn, type ChildProcess } from 'node:child_process'
import { globSync, mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'

const FILES: Readonly<Record<string, string>> = {
  'MODULE.bazel': '',
  'defs.bzl': `
def _script_test(ctx):
    ctx.actions.write(ctx.outputs.executable, "#!/bin/sh\\n" + ctx.attr.script, is_executable = True)

script_test = rule(_script_test, test = True, attrs = {"script": attr.string()})

def _step(ctx):
    out = ctx.actions.declare_file(ctx.label.name + ".txt")
    ctx.actions.run_shell(outputs = [out], command = ctx.attr.script, arguments = [out.path], use_default_shell_env = True)
    return [DefaultInfo(files = depset([out]))]

step = rule(_step, attrs = {"script": attr.string()})
`,
  '../platforms/MODULE.bazel': 'module(name = "platforms")',
  '../platforms/os/BUILD': `
package(default_visibility = ["//visibility:public"])
constraint_setting(name = "os")
constraint_value(name = "windows", constraint_setting = ":os")
`,
  '../tools/MODULE.bazel':
    'module(name = "bazel_tools")\nbazel_dep(name = "platforms")\nregister_toolchains("//tools/test:all")',
  '../tools/tools/BUILD':
    '[platform(name = name) for name in ["host_platform", "internal_platform"]]',
  '../tools/tools/test/empty.bzl': 'empty = rule(lambda ctx: [platform_common.ToolchainInfo()])',
  '../tools/tools/test/BUILD': `
load(":empty.bzl", "empty")
package(default_visibility = ["//visibility:public"])
empty(name = "empty")
toolchain_type(name = "default_test_toolchain_type")
toolchain(name = "default", toolchain = ":empty", toolchain_type = ":default_test_toolchain_type")
filegroup(name = "test_xml_generator", srcs = ["generate-xml.sh"])
[filegroup(name = name, srcs = ["test-setup.sh"]) for name in
    "runtime test_setup test_wrapper xml_writer collect_coverage coverage_support coverage_report_generator".split(" ")]
`,
}

export interface BazelRun {
  readonly client: ChildProcess
  readonly output: () => string
  readonly exit: Promise<number | null>
}

export class OfflineBazel implements AsyncDisposable {
  readonly #directory: string
  readonly #program: string

  constructor(directory: string, program: string) {
    this.#directory = directory
    this.#program = program
    for (const [path, text] of Object.entries(FILES)) this.write(path, text)
    const [embedded = ''] = globSync(
      join(dirname(program), 'env/share/bazel/install/*/embedded_tools/tools'),
    )
    for (const path of ['test/test-setup.sh', 'test/generate-xml.sh', 'build_defs'])
      symlinkSync(join(embedded, path), join(directory, 'tools/tools', path))
    this.write(
      '../offline.bazelrc',
      `
startup --output_base=${directory}/base
startup --max_idle_secs=60 --host_jvm_args=-XX:TieredStopAtLevel=1 --host_jvm_args=-XX:+UseSerialGC
common --noenable_workspace --registry=file://${directory}/registry --experimental_repository_disable_download
common --override_repository=bazel_tools=${directory}/tools --override_module=platforms=${directory}/platforms
common --lockfile_mode=off
`,
    )
  }

  write(path: string, text: string): void {
    const full = join(this.#directory, 'work', path)
    mkdirSync(dirname(full), { recursive: true })
    writeFileSync(full, text)
  }

  get serverPid(): number {
    return Number(readFileSync(join(this.#directory, 'base/server/server.pid.txt'), 'utf8'))
  }

  start(args: readonly string[], env: Readonly<Record<string, string>> = {}): BazelRun {
    const client = spawn(
      this.#program,
      ['--nobatch', '--nosystem_rc', `--bazelrc=${this.#directory}/offline.bazelrc`, ...args],
      {
        cwd: join(this.#directory, 'work'),
        env: { PATH: process.env['PATH'], HOME: this.#directory, USER: 'ann', ...env },
        stdio: ['ignore', 'ignore', 'pipe'],
        // A process group, which can be signalled as a terminal does.
        detached: true,
      },
    )
    let output = ''
    client.stderr.setEncoding('utf8').on('data', (text: string) => (output += text))
    return {
      client,
      output: () => output,
      exit: new Promise((resolve, reject) => client.once('error', reject).once('close', resolve)),
    }
  }

  async [Symbol.asyncDispose](): Promise<void> {
    await this.start(['shutdown']).exit
  }
}
