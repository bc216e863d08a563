# Each output refers to the one before it. `tag` makes a chain of its own.
{ tag }: with import ./prelude.nix; let
  link = name: below: mk "${tag}-${name}" { } "echo building; echo ${tag} ${below} > $out";
in rec {
  low = link "low" "";
  middle = link "middle" low;
  high = link "high" middle;
  top = link "top" high;
  split = mk "split" { outputs = [ "out" "dev" ]; } "${bb} head -c 16 /dev/urandom > $out; echo $out > $dev";
  app = link "app" split;
  plugin = link "plugin" "${app} ${split.dev}";
  private = mk "private.txt" { outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = builtins.hashString "sha256" tag; } "exit 1";
  licensed = mk "licensed" { } "${bb} cat ${private} > $out";
  bootstrapped = link "bootstrapped" (mk "bootstrap-tools" { } "echo > $out");
}
