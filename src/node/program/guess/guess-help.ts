/** `mesh-node guess-env --help`. */

export function guessEnvHelp(): string {
  return `${[
    'Usage: mesh-node guess-env [--root DIR] [--json | --toml] [flags]',
    '',
    'Probe this machine and show what a node on it would offer to builds, with the source of',
    'each fact. Every capability is tested, not inferred. Nothing is changed.',
    '',
    'Examples:',
    '  mesh-node guess-env                              human-readable',
    '  mesh-node guess-env --toml > worker.toml         as [worker] of a configuration',
    '  mesh-node guess-env --root /srv/chroots/sid      a chroot, or an image that was unpacked',
    '',
    'Flags:',
    '  --root DIR              probe the system whose root directory is DIR',
    '  --json                  one line of JSON',
    '  --toml                  a part of a configuration file',
    '  --vm, --vm-kernel DIR   also boot a virtual machine, which may take 20 s',
    '  --data DIR              the data directory, whose disk counts',
    '  --config FILE           the configuration, which may restrict the offer',
    '  --cpus N  --memory SIZE  --isolation KIND  --facts PATH  --feature NAME  --system SYSTEM',
    '                          as for the node: mesh-node --help',
    '  -h, --help              this text',
    '',
    'Exit status: 0, or 2 for bad usage or configuration. What does not work here is reported, not an error.',
  ].join('\n')}\n`
}
