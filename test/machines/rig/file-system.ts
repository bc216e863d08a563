/** Makes the files of one machine from a userland of scripts/machine-userland.sh. */
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { machineUserland, type MachineKind } from '../../support/needs.ts'
import { USER, type Access } from './machine.ts'

/** Not the id of a user of the host, whose processes a container shares a kernel with. */
const USER_ID = 59_301
/** Units that would only cost time, or act on the host's kernel. */
const MASKED = [
  'apt-daily.timer',
  'apt-daily-upgrade.timer',
  'dpkg-db-backup.timer',
  'fstrim.timer',
  'getty.target',
  'ldconfig.service',
  'systemd-journal-catalog-update.service',
  'systemd-binfmt.service',
  'systemd-firstboot.service',
  'systemd-sysctl.service',
]

export function put(root: string, path: string, text: string | Buffer, mode = 0o644): void {
  mkdirSync(dirname(join(root, path)), { recursive: true })
  rmSync(join(root, path), { force: true })
  writeFileSync(join(root, path), text, { mode })
}

export function linkUnit(root: string, name: string, target: string): void {
  const path = join(root, 'etc/systemd/system', name)
  mkdirSync(dirname(path), { recursive: true })
  rmSync(path, { force: true })
  symlinkSync(target, path)
}

export function makeFileSystem(kind: MachineKind, root: string, { name, key }: Access): void {
  execFileSync('cp', ['-a', '--reflink=auto', machineUserland(kind), root])
  put(root, 'etc/hostname', `${name}\n`)
  put(root, 'etc/hosts', `127.0.0.1 localhost ${name}\n`)
  put(root, 'etc/resolv.conf', '')
  put(root, 'etc/machine-id', `${randomBytes(16).toString('hex')}\n`)
  put(root, 'etc/ssh/test-key', readFileSync(key), 0o600)
  put(root, 'etc/ssh/test-key.pub', readFileSync(`${key}.pub`))
  put(
    root,
    'etc/ssh/sshd_config.d/test.conf',
    'HostKey /etc/ssh/test-key\nAuthorizedKeysFile /etc/ssh/test-key.pub\nLoginGraceTime 0\nMaxStartups 100\nPerSourcePenalties no\n',
  )
  // Otherwise most commands of root would start its service manager anew.
  put(root, 'var/lib/systemd/linger/root', '')
  for (const unit of MASKED) linkUnit(root, unit, '/dev/null')
  if (kind !== 'arm64')
    execFileSync('chroot', [root, 'useradd', '-m', '-s', '/bin/bash', '-u', `${USER_ID}`, USER])
}
