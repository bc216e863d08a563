# Packages whose compiles can move. `tools` has programs of this machine, whose loader is /tmp/ld.so (lending.test.ts).
with import ./prelude.nix;
let
  tools = builtins.path { path = ./tools; name = "tools"; };
  # Like nixpkgs' cc-wrapper, it uses command substitutions, and gives clang a response file that it deletes afterwards.
  wrapper = mk "wrapper" { } ''
    ${bb} mkdir -p $out/bin; cd $out/bin
    ${bb} cat >wrap <<'END'
    #!${tools}/bin/bash
    set -eu -o pipefail
    name=$(${bb} basename "$0")
    flags=($(echo -fstack-protector-strong -frandom-seed=1))
    case $name in
      as) exec ${tools}/bin/as "$@" ;;
      g++) exec ${tools}/bin/g++ -B"''${0%/*}" -B${tools}/bin "''${flags[@]}" "$@" ;;
    esac
    list=$(${bb} mktemp "$TMPDIR/options.XXXXXX")
    trap '${bb} rm "$list"' EXIT
    printf '%q\n' "''${flags[@]}" "$@" >"$list"
    ${tools}/bin/clang++ "@$list"
    END
    ${bb} chmod +x wrap
    for name in as g++ clang++; do ${bb} ln -s wrap $name; done
  '';
  # Each source takes several times the interval of a worker's scans, and then gets a warning.
  package = name: prepare: mk name { LD_LIBRARY_PATH = "${tools}/lib"; TERMINFO = "${tools}/terminfo"; } ''
    ${bb} ln -s ${tools}/lib/ld.so /tmp/ld.so
    ${bb} mkdir -p $out/include
    echo 'constexpr long sum(long n) { long all = 0; while (n > 0) all += n-- % 7; return all; }' >$out/include/sum.h
    ${prepare}
    for at in 1 2 3 4; do
      echo '#include <sum.h>' >s$at.cc
      echo "constexpr long a = sum(6000$at), b = sum(7000$at), c = sum(6100$at), d = sum(7100$at), e = sum(6200$at), g = sum(7200$at);" >>s$at.cc
      echo "long f() { int unused; return a + b + c + d + e + g; }" >>s$at.cc
      $CXX -Wall -g -I$out/include -MD $([ $at -le 2 ] || echo -pipe) -c s$at.cc -o $out/s$at.o
    done
    ${bb} ls /tmp . >$out/left
  '';
in
{
  gcc = package "gcc" "CXX=${wrapper}/bin/g++";
  clang = package "clang" "CXX=${wrapper}/bin/clang++";
  xgcc = package "xgcc" ''
    ${bb} mkdir gcc; ${bb} cp ${tools}/bin/g++ gcc/xg++; ${bb} cp ${tools}/bin/cc1plus ${tools}/bin/as gcc
    CXX="./gcc/xg++ -B./gcc/"
  '';
}
