/** A command prefix that hides the host's compiler, so that a worker must download a toolchain. */

/** Hides the compiler, binutils, their libraries and the headers in a mount namespace. The C library and the shell stay. */
export const WITHOUT_COMPILER = [
  ...['unshare', '--mount', '--propagation', 'private', 'sh', '-ec'],
  `for dir in /usr/lib/gcc /usr/libexec/gcc /usr/include; do [ ! -d $dir ] || mount -t tmpfs none $dir; done
  for file in /usr/bin/gcc /usr/bin/as $(for name in isl mpc mpfr bfd sframe; do echo /usr/lib/*/lib$name[.-]*; done); do
    [ ! -f $file ] || mount --bind /dev/null $file
  done
  exec "$@"`,
  'sh',
]
