/** Probes KVM by creating a VM. CPU flags are unreliable on machines that are themselves virtual. */
import { access } from 'node:fs/promises'
import { hasCode } from '../../base/errors.ts'
import { findTool } from '../../io/fs/tool-path.ts'
import { setprivGroupsOption } from '../host/device-group.ts'
import type { FeatureProbeResult } from './machine-property.ts'
import { tryProgram, type ProgramTrialResult } from './try-program.ts'

/** Whether this process can make a virtual machine, and whether a build in a sandbox can. */
export interface KvmSupport {
  readonly host: FeatureProbeResult
  readonly sandbox: FeatureProbeResult
}

/** Probes KVM as this user and as the build user `uid`, if that differs. Setting `uid` requires root. */
export async function probeKvm(
  options: { readonly device?: string; readonly uid?: number | undefined } = {},
): Promise<KvmSupport> {
  const { device = '/dev/kvm', uid } = options
  try {
    await access(device)
  } catch (error) {
    if (!hasCode(error, 'ENOENT', 'ENOTDIR', 'EACCES')) throw error
    return refused(`there is no ${device}`)
  }
  const abilityOf = ({ code, why }: Outcome): FeatureProbeResult =>
    code === 0
      ? { ok: true, why: `${device}: a virtual machine was made` }
      : { ok: false, why: `${device}: ${why}` }
  const reasons: string[] = []
  for (const [name, flag, script] of KVM_TRIALS) {
    const program = findTool(name)
    if (program === undefined) continue
    const [host, sandbox] = await tryAsBoth(program, [flag, script, device], { uid, device })
    if (host.code === 0 || host.code === KVM_REFUSED)
      return { host: abilityOf(host), sandbox: abilityOf(sandbox) }
    reasons.push(`${name}: ${host.why}`)
  }
  const untried = 'is there, but was not tried: that takes perl or python3'
  return refused(`${device} ${[untried, ...reasons].join('; ')}`)
}

const refused = (why: string): KvmSupport => ({
  host: { ok: false, why },
  sandbox: { ok: false, why },
})

type Outcome = Pick<ProgramTrialResult, 'code' | 'why'>

/** Script that runs a command as the current user, prints the result, and reruns it as user $0 with groups option $1. */
const AS_BOTH = `groups=$1; shift
said=$("$@" 2>&1)
echo "$? $said"
exec setpriv --reuid="$0" --regid="$0" "$groups" -- "$@"`

/** Runs both probes from one child process, because each child adds about 2% to the daemon's startup time. */
async function tryAsBoth(
  program: string,
  args: readonly string[],
  { uid, device }: { readonly uid: number | undefined; readonly device: string },
): Promise<readonly [own: Outcome, other: Outcome]> {
  if (uid === undefined) {
    const tried = await tryProgram(program, args)
    return [tried, tried]
  }
  const other = await tryProgram('/bin/sh', [
    '-c',
    AS_BOTH,
    `${uid}`,
    setprivGroupsOption([device]),
    program,
    ...args,
  ])
  const [, code, why = ''] = /^(\d+) (.*)/.exec(other.stdout) ?? []
  return [code === undefined ? other : { code: Number(code), why }, other]
}

/** Exit code with which a probe script reports that KVM does not work. */
const KVM_REFUSED = 9
/**
 * Node has no ioctl. _IO(KVMIO, 0x00) is KVM_GET_API_VERSION, which is 12 for ever, and _IO(KVMIO, 0x01)
 * KVM_CREATE_VM (Documentation/virt/kvm/api.rst); the numbers are those of x86, Arm, RISC-V and s390.
 *
 * The type of the machine is the answer of KVM_CHECK_EXTENSION (0x03) to KVM_CAP_ARM_VM_IPA_SIZE (165): the address bits of
 * an arm64 host, which refuses type 0 if it has fewer than 40, and 0 elsewhere.
 */
const KVM_TRIALS: readonly (readonly [name: string, flag: string, script: string])[] = [
  [
    'perl',
    '-e',
    `sub no_ { print STDERR "$_[0]\\n"; exit ${KVM_REFUSED} }
sysopen(my $kvm, $ARGV[0], 2) or no_("open: $!");
my $version = ioctl($kvm, 0xAE00, 0) or no_("KVM_GET_API_VERSION: $!");
$version == 12 or no_("version $version of its interface, not 12");
my $type = 0 + ioctl($kvm, 0xAE03, 165);
my $vm = ioctl($kvm, 0xAE01, $type) or no_("KVM_CREATE_VM: $!");`,
  ],
  [
    'python3',
    '-c',
    `import fcntl, os, sys
def no(what, error):
    print(what + ': ' + os.strerror(error.errno), file=sys.stderr); sys.exit(${KVM_REFUSED})
try: kvm = os.open(sys.argv[1], os.O_RDWR)
except OSError as error: no('open', error)
try: version = fcntl.ioctl(kvm, 0xAE00, 0)
except OSError as error: no('KVM_GET_API_VERSION', error)
if version != 12: print('version %d of its interface, not 12' % version, file=sys.stderr); sys.exit(${KVM_REFUSED})
try: fcntl.ioctl(kvm, 0xAE01, fcntl.ioctl(kvm, 0xAE03, 165))
except OSError as error: no('KVM_CREATE_VM', error)`,
  ],
]
