/** A machine with Guix: a sandboxing guix-daemon and a private store, in the userland of scripts/guix-userland.sh. Needs root. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { closeSync, existsSync, mkdirSync, openSync, readFileSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { lastLines, run, until, type Finished } from '../../scripts/cluster.ts'
import { GUIX } from './needs.ts'

const CHECKOUT = join(import.meta.dirname, '../..')
const SOCKET = 'var/guix/daemon-socket/socket'
const ENV = ['env', '-i', 'PATH=/usr/sbin:/usr/bin', 'HOME=/root', 'LC_ALL=C.UTF-8']

/** The daemon cannot make its sandboxes in a plain chroot. The machine ends when its standard input does. */
const BOOT = `
userland=$1 root=$2 shared=$3; shift 3
mount --bind "$root" "$root"
cd "$root"
mkdir -p usr proc dev sys tmp var/tmp var/empty root gnu/store old
chmod 1777 tmp var/tmp
[ -e etc ] || cp -a "$userland/etc" "$userland/bin" "$userland/sbin" "$userland/lib" "$userland/lib64" .
mount --bind -o ro "$userland/usr" usr
mount -t proc proc proc
for name in dev sys; do mount --rbind "/$name" "$name"; done
IFS=:
for path in $shared; do mkdir -p ".$path"; mount --bind "$path" ".$path"; done
pivot_root . old
umount -l /old
"$@" </dev/null &
read -r _`

/** The user and group of a daemon that is not root. */
export const DAEMON_ID = 60_200

/** Does what Debian's package and its guix-daemon.service do, and then runs the arguments. */
const AS_SERVICE = `
if ! getent passwd guix-daemon >/dev/null; then
  groupadd --gid ${DAEMON_ID} guix-daemon
  useradd --uid ${DAEMON_ID} --gid guix-daemon -d /var/empty -s /usr/sbin/nologin guix-daemon
fi
install -d -o guix-daemon -g guix-daemon /var/guix /var/log/guix /gnu/store
exec setpriv --reuid=guix-daemon --regid=guix-daemon --init-groups --inh-caps=+chown --ambient-caps=+chown \\
  env HOME=/var/empty "$@"`

export interface GuixOptions {
  /** The directory that becomes `/`, and so has `gnu/store`. A store from an earlier start is kept. */
  readonly root: string
  /** Directories that have the same paths inside, beside this checkout. */
  readonly shared?: readonly string[]
  /** Options of guix-daemon. The default is `--no-substitutes`. */
  readonly daemonArgs?: readonly string[]
  /** Variables of guix-daemon, which its hooks inherit. */
  readonly daemonEnv?: Readonly<Record<string, string>>
  /** Runs the daemon as the user guix-daemon, as Debian does. Every start with one `root` needs the same value. */
  readonly isUnprivileged?: boolean
  /** A command prefix that execs the machine, such as `nsenter --net=FILE`. */
  readonly within?: readonly string[]
}

export interface GuixMachine extends AsyncDisposable {
  readonly root: string
  /** A command prefix that runs a program on the machine, as root. */
  readonly enter: readonly string[]
  /** Runs a script with `sh -eu`. */
  run(script: string, env?: Readonly<Record<string, string>>): Promise<Finished>
  /** Like `run`, but returns the standard output, and throws if the script fails. */
  output(script: string, env?: Readonly<Record<string, string>>): Promise<string>
}

const assignments = (env: Readonly<Record<string, string>>): string[] =>
  Object.entries(env).map(([name, value]) => `${name}=${value}`)

/** Resolves when the daemon listens. Its messages go to `ROOT/daemon.log`. */
export async function startGuix(options: GuixOptions): Promise<GuixMachine> {
  const { root, shared = [], daemonArgs = ['--no-substitutes'], daemonEnv = {} } = options
  mkdirSync(root, { recursive: true })
  rmSync(join(root, SOCKET), { force: true })
  const logFile = join(root, 'daemon.log')
  const log = openSync(logFile, 'a')
  const [program = '', ...args] = [
    ...(options.within ?? []),
    // A daemon kills all processes of a build user, so daemons must not see each other's.
    ...['unshare', '--mount', '--pid', '--fork', '--kill-child', 'sh', '-euc', BOOT, 'sh'],
    ...[GUIX, root, [CHECKOUT, ...shared].join(':'), ...ENV, ...assignments(daemonEnv)],
    ...(options.isUnprivileged === true
      ? ['sh', '-euc', AS_SERVICE, 'sh', 'guix-daemon']
      : ['guix-daemon', '--build-users-group=guixbuild']),
    ...daemonArgs,
  ]
  const child = spawn(program, args, { stdio: ['pipe', log, log] })
  closeSync(log)
  const closed = once(child, 'close')
  const stop = async (): Promise<void> => {
    child.stdin?.end()
    await closed
  }
  try {
    await until('guix-daemon to listen', async () => {
      if (child.exitCode !== null) throw new Error(`the machine ended with ${child.exitCode}`)
      return existsSync(join(root, SOCKET)) || undefined
    })
  } catch (error) {
    await stop()
    throw new Error(`guix-daemon did not start:\n${lastLines(logFile)}`, { cause: error })
  }
  const first = readFileSync(`/proc/${child.pid}/task/${child.pid}/children`, 'utf8').trim()
  const enter = ['nsenter', '--target', first, '--mount', '--pid', '--net', ...ENV]
  const runScript: GuixMachine['run'] = (script, env = {}) =>
    run('nsenter', [...enter.slice(1), ...assignments(env), 'sh', '-euc', script])
  return {
    root,
    enter,
    run: runScript,
    async output(script, env) {
      const { code, stdout, stderr } = await runScript(script, env)
      if (code !== 0) throw new Error(`${script} exited with ${code}:\n${stderr}`)
      return stdout
    },
    [Symbol.asyncDispose]: stop,
  }
}
