/** Asks apt about an archive. It gets its own configuration and state, so this machine's packages play no part. */
import { execFile, execFileSync } from 'node:child_process'
import { hash } from 'node:crypto'
import { mkdirSync, mkdtempDisposableSync, writeFileSync } from 'node:fs'
import { homedir, tmpdir } from 'node:os'
import { join } from 'node:path'

export interface ArchiveFile {
  readonly name: string
  readonly url: string
  readonly sha256: string
}

export interface BinaryPackage extends ArchiveFile {
  /** The name of its source package. */
  readonly source: string
  /** Its paragraph in the index. */
  readonly record: string
}

export interface Installation {
  readonly packages: readonly BinaryPackage[]
  /** The arguments of each call of dpkg, in an order that satisfies Pre-Depends. */
  readonly steps: readonly string[]
}

const fieldOf = (record: string, name: string): string | undefined =>
  new RegExp(`^${name}: (\\S+)`, 'm').exec(record)?.[1]

/** Returns the Debian mirror that this machine's apt uses. */
export function machineMirror(): string {
  const args = ['indextargets', '--format', '$(SITE)', 'Label: Debian']
  const site = /^https?:\S+/m.exec(execFileSync('apt-get', args, { encoding: 'utf8' }))?.[0]
  if (site === undefined)
    throw new Error("this machine's apt has no index of a Debian mirror: set MIRROR=URL")
  return site
}

export class Apt implements Disposable {
  readonly #mirror: string
  readonly #temporary = mkdtempDisposableSync(join(tmpdir(), 'mesh-debian-'))
  readonly #statusFiles = new Map<readonly BinaryPackage[], string>()

  /** `suite` is the end of a line of sources.list, such as `bookworm main`. */
  constructor(mirror: string, suite: string) {
    this.#mirror = mirror.replace(/\/+$/, '')
    const line = `${this.#mirror} ${suite}\n`
    const cache = process.env['XDG_CACHE_HOME'] ?? join(homedir(), '.cache')
    const state = join(cache, 'mesh-debian', hash('sha256', line).slice(0, 16))
    const etc = this.#temporary.path
    for (const path of [`${state}/lists`, `${etc}/apt.conf.d`, `${etc}/preferences.d`])
      mkdirSync(path, { recursive: true })
    writeFileSync(`${state}/sources.list`, `deb ${line}deb-src ${line}`)
    writeFileSync(
      `${etc}/apt.conf`,
      `Dir::Etc "${etc}"; Dir::Etc::sourcelist "${state}/sources.list"; Dir::Etc::trustedparts "/etc/apt/trusted.gpg.d";
      Dir::State "${state}"; Dir::State::status "/dev/null"; Dir::Cache "${state}"; Dir::Log "${etc}";
      Acquire::Languages "none"; APT::Install-Recommends "false"; APT::Sandbox::User "root";
      pkgCacheGen::ForceEssential ",";`,
    )
  }

  /** Downloads the indexes, and checks their signature with the keys that this machine's apt trusts. */
  async update(): Promise<void> {
    await this.#run('apt-get', '-qq', 'update', '--error-on=any')
  }

  /** Returns the packages that match the patterns, with all that they depend on. */
  async closure(patterns: readonly string[]): Promise<BinaryPackage[]> {
    const text = await this.#run('apt-get', '-qq', 'install', '--print-uris', ...patterns)
    return this.#show([...text.matchAll(/^'\S+' ([^_]+)_/gm)].map(([, name = '']) => name))
  }

  async sourceFiles(source: string): Promise<ArchiveFile[]> {
    const text = await this.#run(
      'apt-get',
      '-qq',
      'source',
      '--only-source',
      '--print-uris',
      '-oAcquire::ForceHash=SHA256',
      '--',
      source,
    )
    const files = text.matchAll(/^'(\S+)' (\S+) \d+ SHA256:(\w+)$/gm)
    return [...files].map(([, url = '', name = '', sha256 = '']) => ({ name, url, sha256 }))
  }

  async usesDebhelper(source: string): Promise<boolean> {
    const record = await this.#run('apt-cache', 'showsrc', '--only-source', source)
    return /^Build-Depends:.* debhelper\b/m.test(record)
  }

  /** Returns the changes that a root with the packages `installed` needs to build a source package. */
  async buildDependencies(
    source: string,
    installed: readonly BinaryPackage[],
  ): Promise<Installation> {
    const status = this.#statusFile(installed)
    const options = [`-oDir::State::status=${status}`, `-oDir::Cache::pkgcache=${status}.bin`]
    const text = await this.#run(
      'apt-get',
      ...options,
      '--simulate',
      'build-dep',
      '--only-source',
      source,
    )
    const namesIn = (lines: string, verb: string): string[] =>
      lines.match(new RegExp(`(?<=^${verb} )\\S+`, 'gm')) ?? []
    const steps = [...text.matchAll(/^(Inst|Conf|Remv) .*\n(?:\1 .*\n)*/gm)].map(
      ([lines, verb = '']) => {
        const names = namesIn(lines, verb)
        if (verb === 'Inst') return `--unpack ${names.map((name) => `${name}.deb`).join(' ')}`
        return `${verb === 'Conf' ? '--configure' : '--force-depends --remove'} ${names.join(' ')}`
      },
    )
    return { packages: await this.#show(namesIn(text, 'Inst')), steps }
  }

  #statusFile(installed: readonly BinaryPackage[]): string {
    const known = this.#statusFiles.get(installed)
    if (known !== undefined) return known
    const path = join(this.#temporary.path, `status-${this.#statusFiles.size}`)
    writeFileSync(
      path,
      installed.map(({ record }) => `${record}\nStatus: install ok installed\n\n`).join(''),
    )
    this.#statusFiles.set(installed, path)
    return path
  }

  async #show(names: readonly string[]): Promise<BinaryPackage[]> {
    if (names.length === 0) return []
    const text = await this.#run('apt-cache', 'show', '--no-all-versions', ...names)
    return text
      .trim()
      .split('\n\n')
      .map((record) => {
        const name = fieldOf(record, 'Package') ?? ''
        return {
          name,
          source: fieldOf(record, 'Source') ?? name,
          url: `${this.#mirror}/${fieldOf(record, 'Filename')?.replaceAll('+', '%2b')}`,
          sha256: fieldOf(record, 'SHA256') ?? '',
          record,
        }
      })
  }

  #run(program: string, ...args: readonly string[]): Promise<string> {
    const cwd = this.#temporary.path
    const env = { ...process.env, APT_CONFIG: `${cwd}/apt.conf`, LC_ALL: 'C' }
    return new Promise((resolve, reject) => {
      execFile(program, args, { cwd, env, maxBuffer: 2 ** 26 }, (error, stdout, stderr) => {
        if (error === null) resolve(stdout)
        else
          reject(
            new Error(
              `${program} for ${this.#mirror}: ${`${stdout}${stderr}`.trim() || error.message}`,
            ),
          )
      })
    })
  }

  [Symbol.dispose](): void {
    this.#temporary.remove()
  }
}
