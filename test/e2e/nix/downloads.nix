# Builders that are no programs: what `import <nix/fetchurl.nix>` of Nix makes.
{ url }:
let
  fetch = name: mode: hash: args: derivation ({
    inherit name; system = "builtin"; builder = "builtin:fetchurl"; url = "${url}/${name}";
    outputHashAlgo = "sha256"; outputHashMode = mode; outputHash = hash; preferLocalBuild = true;
  } // args);
in {
  plain = fetch "plain" "flat" "a948904f2f0f479b8f8197694b30184b0d2ed1c1cd2a1ec0fb85d299a192a447" { executable = false; unpack = false; };
  wrong = fetch "wrong" "flat" "b948904f2f0f479b8f8197694b30184b0d2ed1c1cd2a1ec0fb85d299a192a447" { executable = false; unpack = false; };
  tool = fetch "tool" "recursive" "08dz2j85pn9szqrsnm3r7snlrhwr6wfvs6rl384j8kksb5qv818b" { executable = true; unpack = false; };
  garbled = fetch "garbled.xz" "recursive" "1lx2wkd2q6wwr8ml2mhnj7gy5wr7yf7ip0i09qfsx5b7hmj3qf1y" { executable = false; unpack = true; };
  tree = fetch "tree.nar.xz" "recursive" "0lx2wkd2q6wwr8ml2mhnj7gy5wr7yf7ip0i09qfsx5b7hmj3qf1y" { executable = false; unpack = true; };
}
