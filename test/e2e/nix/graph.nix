with import ./prelude.nix; let
  source = builtins.toFile "greeting" "see ${bb}\n";
  # The number of CPUs depends on the machine.
  environment = "${bb} env | ${bb} sed 's/^NIX_BUILD_CORES=[1-9][0-9]*/NIX_BUILD_CORES=N/' | ${bb} sort";
in rec {
  flat = mk "flat.txt" { outputHashMode = "flat"; outputHashAlgo = "sha1"; outputHash = "22596363b3de40b06f981fb85d82312e8c0ed511"; }
    "echo hello world > $out";
  tree = mk "tree" { outputHashMode = "recursive"; outputHashAlgo = "sha256"; outputHash = "0fzp53avycxiw9dmnfhmjarn9sr0mw4206xprv05iwkfh5pf6z4r"; }
    "${bb} mkdir $out; echo hello world > $out/f";
  lib = mk "lib-1.0" { outputs = [ "out" "dev" "doc" ]; }
    "${bb} mkdir $out $dev $doc; echo lib > $out/lib; echo see $out > $dev/h; ${bb} cat ${source} > $doc/d";
  top = mk "top" { quote = "tab\there \"quoted\" back\\slash\nnewline"; d = lib.dev; inherit flat tree; } ''
    echo made the top; ${bb} mkdir $out; ${environment} > $out/env; ${bb} cat $flat $tree/f $d/h > $out/text
    ${bb} cat /etc/passwd /etc/group /etc/hosts > $out/etc; ${bb} id >> $out/etc; ${bb} hostname >> $out/etc
    ${bb} ln -s nowhere $out/link; ${bb} touch $out/run $out/odd; ${bb} chmod 610 $out/odd; ${bb} chmod 4755 $out/run || ${bb} chmod 755 $out/run
    if ${bb} mkdir /homeless-shelter; then echo it has a home >> $out/etc; fi'';
  files = mk "files" { big = "BIG"; passAsFile = [ "big" ]; exportReferencesGraph = [ "graph" lib.dev ]; }
    "${bb} cat $bigPath graph > $out; ${environment} >> $out";
  attrs = mk "attrs" { __structuredAttrs = true; list = [ "a" "b c" ]; num = 3; flag = true; nested = { x = [ lib.dev ]; }; q = "it's";
    sorted = { "10" = "a"; "9" = "b"; }; big = 9007199254740993; real = 1.5; whole = 2.0; prefix = builtins.placeholder "out"; }
    ''out=$(${bb} sed -n 's/.*"outputs":{"out":"\([^"]*\)".*/\1/p' .attrs.json); ${bb} cat .attrs.json .attrs.sh > $out'';
  script = mk "script" { } ''
    printf '#!/bin/sh\necho $((1 + 2)) $0' > s; ${bb} chmod +x s; ./s > $out'';
  shell = derivation { name = "shell"; system = builtins.currentSystem; builder = "/bin/sh"; args = [ "-c" "echo made by $0 > $out" ]; };
  places = mk "places" { outputs = [ "out" "dev" ]; prefix = builtins.placeholder "out"; text = "${builtins.placeholder "out"}/bin"; passAsFile = [ "text" ]; }
    "echo > $dev; (echo $prefix ${builtins.placeholder "dev"} ${builtins.placeholder "none"}; ${bb} cat $textPath) > $out";
  letters = mk "letters" { word = "Größe"; } "echo $word für © > $out";
  twins = mk "twins" { } "${bb} mkdir $out; echo same > $out/a; echo same > $out/b; ${bb} ln -s a $out/l";
  edited = mk "edited" { outputs = [ "out" "32" ]; } ''
    ${bb} cp -a ${twins} s; ${bb} chmod -R u+w s; echo more >> s/a; echo > ${builtins.placeholder "32"}
    (${bb} cat s/b /proc/self/personality; ${bb} stat -c %Y ${twins}/l) > $out'';
  modes = mk "modes" { } "${bb} stat -c %a ${tree} ${tree}/f ${lib} > $out";
  recipes = mk "recipes" { exportReferencesGraph = [ "graph" twins.drvPath ]; } "${bb} cat graph > $out";
  # Debian's Nix does not write `valid` yet. sandbox.test.ts compares that field with the newest Nix.
  addresses = mk "addresses" { __structuredAttrs = true; exportReferencesGraph.graph = [ source tree lib.dev ]; }
    ''out=$(${bb} sed -n 's/.*"outputs":{"out":"\([^"]*\)".*/\1/p' .attrs.json); ${bb} sed 's/,"valid":true//g' .attrs.json > $out'';
  hidden = mk "hidden" { } "echo ${lib} | ${bb} gzip -n > $out";
}
