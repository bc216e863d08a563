/** Runs the installed Bazel on a workspace that needs no network. */
import { spawn, spawnSync } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import type { Daemon } from '../../../scripts/cluster.ts'

const FILES: Readonly<Record<string, string>> = {
  WORKSPACE: '',
  BUILD: '',
  'defs.bzl': `
def _listed(ctx):
    made = ctx.actions.declare_directory(ctx.label.name + ".d")
    ctx.actions.run_shell(
        outputs = [made],
        command = "mkdir $1/sub; echo a > $1/a; chmod +x $1/a; echo b > $1/sub/b; ln -s sub/b $1/link; echo c > $1/ODD",
        arguments = [made.path],
    )
    listing = ctx.actions.declare_file(ctx.label.name + ".txt")
    ctx.actions.run_shell(
        inputs = [made],
        outputs = [listing],
        command = "(cd $1; find . ! -type d | sort; cat link; test -x a) > $2",
        arguments = [made.path, listing.path],
    )
    copied = ctx.actions.declare_directory(ctx.label.name + ".copied")
    moved = ctx.actions.declare_file(ctx.label.name + ".moved")
    ctx.actions.run_shell(
        inputs = [made, listing],
        outputs = [copied, moved],
        command = "mkfifo $1/pipe; mkdir -p $2; cp -r $(find $1 -name sub) $2; mv $3 $4",
        arguments = [made.path, copied.path, listing.path, moved.path],
    )
    return [DefaultInfo(files = depset([made, listing, copied, moved]))]

listed = rule(implementation = _listed)
`,
  'app/BUILD': `
load("//:defs.bzl", "listed")

listed(name = "listed")

genrule(name = "first", srcs = ["name.txt"], outs = ["first.txt"], cmd = "cat $(SRCS) > $@; echo told >&2")

genrule(
    name = "second",
    srcs = [":first", "name.txt"],
    outs = ["second.txt", "deep/er.txt"],
    cmd = "cat $(SRCS) > $(location second.txt); echo $$(ls app) > $(location deep/er.txt)",
)

genrule(name = "counted", srcs = ["empty.txt"], outs = ["counted.txt"], cmd = "wc -c < $< > $@")

genrule(
    name = "longer",
    srcs = ["name.txt"],
    outs = ["longer.txt"],
    cmd = "cp $< $@ && echo more >> $@",
)

genrule(name = "umlauts", outs = ["länger.txt"], cmd = "echo 'größer' > $@")

genrule(name = "wrong", outs = ["wrong.txt"], cmd = "echo went wrong >&2; exit 3")

genrule(name = "odd", outs = ["odd.txt"], cmd = "touch $@", exec_properties = {"cheese": "gouda"})
`,
  'app/name.txt': 'world\n',
  'app/empty.txt': '',
}

/** JVM flags for fast startup, since the Bazel server lives for only half a minute. */
const JVM = ['-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC'].map((flag) => `--host_jvm_args=${flag}`)

interface Ran {
  readonly code: number
  readonly text: string
}

/** Returns the flag that makes Bazel use a node as its remote executor. */
export const executorAt = ({ file }: Pick<Daemon, 'file'>): string =>
  `--remote_executor=${(file.http ?? '').replace('http:', 'grpc:')}`

/** Since this version Bazel asks a registry in the network for modules, unless it is told not to. */
const WITH_MODULES = 7
const WITHOUT_MODULES = ['--noenable_bzlmod', '--enable_workspace']

export class Bazel implements AsyncDisposable {
  readonly directory: string
  /** A file name for a tree artifact. Non-ASCII, except if that is refused, and on Bazel 7, which loses such files. */
  readonly oddName: string
  /** Whether mesh refuses its actions if they have other text. */
  readonly isAsciiOnly: boolean
  readonly #program: string
  readonly #flags: readonly string[]

  constructor(directory: string, daemon: Daemon, program = 'bazel') {
    this.directory = directory
    // Debian's Bazel reports no version.
    const version = versionOf(program) || 0
    this.isAsciiOnly = version < 5
    this.oddName = version === 7 || this.isAsciiOnly ? 'u' : 'ü'
    this.#program = program
    this.#flags = [executorAt(daemon), ...(version < WITH_MODULES ? [] : WITHOUT_MODULES)]
    for (const [path, text] of Object.entries(FILES))
      this.write(path, text.replace('ODD', this.oddName))
  }

  write(path: string, text: string): void {
    const full = join(this.directory, path)
    mkdirSync(dirname(full), { recursive: true })
    writeFileSync(full, text)
  }

  build(...args: readonly string[]): Promise<Ran> {
    return this.#run('build', '--noshow_progress', '--color=no', ...this.#flags, ...args)
  }

  async clean(): Promise<void> {
    await this.#run('clean')
  }

  #run(...args: readonly string[]): Promise<Ran> {
    const base = `--output_base=${join(this.directory, '../base')}`
    const child = spawn(this.#program, [base, '--max_idle_secs=60', ...JVM, ...args], {
      cwd: this.directory,
      env: {
        PATH: process.env['PATH'],
        HOME: dirname(this.directory),
        USER: 'ann',
        LC_ALL: 'C.UTF-8',
      },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
    let text = ''
    for (const stream of [child.stdout, child.stderr])
      stream.setEncoding('utf8').on('data', (piece: string) => (text += piece))
    return new Promise((resolve, reject) => {
      child.once('error', reject)
      child.once('close', (code) => resolve({ code: code ?? -1, text }))
    })
  }

  /** Shuts down the Bazel server, which would outlive the test. */
  async [Symbol.asyncDispose](): Promise<void> {
    await this.#run('shutdown')
  }
}

/** Returns Bazel's major version, or undefined if it is not installed. */
function versionOf(program: string): number | undefined {
  const { status, stdout } = spawnSync(program, ['--version'], { encoding: 'utf8' })
  return status === 0 ? Number(/^bazel (\d+)/m.exec(stdout)?.[1]) : undefined
}
