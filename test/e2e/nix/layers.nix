# A graph like a package set. Each step refers to three of the layer below, and hashes their contents, so closures are deep
# and a wrong byte reaches the top. Some steps stay on the client.
{ count, width }:
with import ./prelude.nix;
let
  inherit (builtins) elemAt genList hashString;
  local = { preferLocalBuild = true; };
  step = name: args: inputs: mk name (args // { inherit inputs; }) ''
    echo "ran $name" >&2
    ${bb} mkdir -p $out/share
    { echo $inputs; for one in $inputs; do ${bb} cat $one/share/*; done | ${bb} sha256sum; } >$out/share/$name
  '';
  layerCount = count / width;
  layers = genList (depth: genList (at:
    step "step-${toString depth}-${toString at}"
      (if depth / 3 * 3 + 1 == depth && at == 0 then local else { })
      (if depth == 0 then [ ] else
        map (shift: let n = at + shift; in elemAt (elemAt layers (depth - 1)) (n - n / width * width)) [ 0 1 3 ]
        ++ (if depth == layerCount / 2 + 1 && at == 1 then [ profile (step "unpacked" { inherit fixed; } [ ]) unsealed ] else [ ]))
  ) width) layerCount;
  middle = elemAt layers (layerCount / 2);
  # As nix-env makes it.
  profile = derivation (local // {
    name = "profile"; system = "builtin"; builder = "builtin:buildenv";
    manifest = builtins.toFile "manifest.nix" "[ ]";
    derivations = map (one: [ "true" 5 1 one ]) middle;
  });
  fixed = mk "fixed" {
    input = step "lock" local middle;
    outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = hashString "sha256" "fixed\n";
  } ''echo "ran $name" >&2; test -s $input/share/lock; echo fixed >$out'';
  unsealed = step "unsealed" (local // { __noChroot = true; }) [ ];
  generated = mk "generated" { inputs = elemAt layers 1; } ''
    echo "ran $name" >&2
    echo "\"$(for one in $inputs; do ${bb} cat $one/share/*; done | ${bb} sha256sum)\"" >$out
  '';
in
step "top" { imported = import generated; } (elemAt layers (layerCount - 1))
