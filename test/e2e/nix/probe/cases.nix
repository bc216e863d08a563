# The derivations of cases.json, for Nix. cases.scm makes the same for Guix.
{ directory }: let
  source = name: file: builtins.path { inherit name; path = /. + "${directory}/${file}"; };
  tools = source "tools" "tools";
  inputs = { left = source "left" "tree"; right = source "right" "tree"; first = source "first" "tree/small"; second = source "second" "tree/small"; };
  make = { name, builder, args, env, sha256 }: derivation ({
    inherit name args tools; system = builtins.currentSystem; builder = "${tools}/bin/${builder}";
  } // inputs // env // (if sha256 == "" then { } else { outputHash = sha256; outputHashAlgo = "sha256"; }));
in map make (builtins.fromJSON (builtins.readFile (directory + "/cases.json")))
