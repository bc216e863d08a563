# Two derivations that need no nixpkgs and no network, for docs/nix-farm.md. Their only tool is the shell.
let
  build = name: script: derivation {
    inherit name;
    system = builtins.currentSystem;
    builder = "/bin/sh";
    args = [ "-euc" script ];
  };
  library = build "library" ''echo "hello from the farm" > $out'';
in
build "app" ''read -r greeting < ${library}; echo "$greeting, by ${library}" > $out''
