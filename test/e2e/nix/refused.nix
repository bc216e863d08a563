with import ./prelude.nix; let
  checked = name: checks: mk name { __structuredAttrs = true; outputChecks.out = checks; }
    ''out=$(${bb} sed -n 's/.*"outputs":{"out":"\([^"]*\)".*/\1/p' .attrs.json); echo ${bb} > $out'';
in {
  refers = checked "refers" { allowedReferences = [ ]; };
  large = checked "large" { maxClosureSize = 1000; };
  program = mk "program" { outputHashMode = "flat"; outputHashAlgo = "sha1"; outputHash = "22596363b3de40b06f981fb85d82312e8c0ed511"; }
    "echo hello world > $out; ${bb} chmod +x $out";
  exits = mk "exits" { } "echo this goes wrong; exit 3";
  nothing = mk "nothing" { } "true";
  circle = mk "circle" { outputs = [ "out" "dev" ]; } "echo $dev > $out; echo $out > $dev";
  wrong = mk "wrong" { outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = "a948904f2f0f479b8f8197694b30184b0d2ed1c1cd2a1ec0fb85d299a192a447"; }
    "echo other > $out";
  fifo = mk "fifo" { } "${bb} mkfifo $out";
  builder = derivation { name = "builder"; system = builtins.currentSystem; builder = "/no/such"; };
  forbidden = mk "forbidden" { allowedReferences = [ ]; } "echo ${bb} > $out";
}
