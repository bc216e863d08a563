# shellcheck shell=dash disable=SC2154,SC2086,SC2046 # The derivation sets the variables, and store paths have no spaces.
# The builder of the seed (scripts/seed-prefix.ts), for busybox sh -e. It copies $seed to $out, and makes it run there.
$busybox cp -R $seed $out
$busybox chmod -R u+w $out
cd $out || exit
lib=$out/lib/x86_64-linux-gnu
loader=$lib/ld-linux-x86-64.so.2
patchelf="$seed/lib/x86_64-linux-gnu/ld-linux-x86-64.so.2 --library-path $seed/lib/x86_64-linux-gnu $seed/bin/patchelf"
$patchelf --set-rpath $lib:$out/lib $($busybox cat programs.list libraries.list)
$patchelf --set-interpreter $loader $($busybox cat programs.list)
export PATH=$out/bin
# Debian's busybox prefers its own applets to the PATH, and its sed knows no \x00.
sed=$out/bin/sed
$sed -i -E "1s,^#! ?(/usr)?/bin/,#!$out/bin/," $(cat scripts.list)
rm ./*.list

wrap() { # wrap NAME PROGRAM COMMANDS
  rm -f bin/$1
  printf '#!%s/bin/bash\n%s\nexec %s "$@"\n' $out "$3" "$2" >bin/$1
  chmod +x bin/$1
}
mkdir libexec
mv bin/file libexec/file
wrap file $out/libexec/file "export MAGIC=\${MAGIC:-$out/lib/file/magic.mgc}"
modules=$(echo $lib/perl-base $lib/perl/5.*.* $out/share/perl/5.*.* | tr ' ' :)
wrap perl "$(echo $out/bin/perl5.*.*[0-9])" "export PERL5LIB=\${PERL5LIB:+\$PERL5LIB:}$modules"
wrap guile $out/bin/guile-3.0 "export GUILE_SYSTEM_PATH=$out/share/guile/3.0 GUILE_SYSTEM_COMPILED_PATH=$lib/guile/3.0/ccache
export GUILE_SYSTEM_EXTENSIONS_PATH=$lib/guile/3.0/extensions LOCPATH=$out/lib/locale GCONV_PATH=$lib/gconv
[ -L /tmp/sh ] || $out/bin/ln -s $out/bin/bash /tmp/sh"

gcc -dumpspecs | $sed -e "s,/lib64/ld-linux-x86-64.so.2,$loader,g" | $sed \
  -e "/^\*cpp:/{n;s,\$, -idirafter $out/include-glibc,}" \
  -e "/^\*link:/{n;s,\$, %{!static:%{!static-pie:-rpath $lib}},}" >specs
mv specs $out/lib/gcc/x86_64-linux-gnu/*/

# Guix has no /bin/sh. Its own libc and make name a shell in the store; these can only take a name of the same length.
$sed -i 's,/bin/sh\x00,/tmp/sh\x00,g' $lib/libc.so.6 bin/make bin/gawk bin/m4 bin/tar bin/perl5.*.*[0-9]
