# Builds that report a phase as nixpkgs does. `name` makes them new.
{ name }:
with import ./prelude.nix;
let
  phased = suffix: script: mk "${name}-${suffix}" { } ''
    echo '@nix { "action": "setPhase", "phase": "buildPhase" }' >&$NIX_LOG_FD
    echo compiling
    ${script}
  '';
  # The keywords of an archive, as names and contents.
  odd = mk "${name}-odd" { } ''
    ${bb} mkdir -p "$out/(/name" $out/empty
    printf ')' > "$out/)"
    printf contents > $out/contents
    ${bb} chmod +x $out/contents
    ${bb} ln -s '(' $out/target
    ${bb} seq 100000 > $out/large
    echo ${bb} > $out/reference
  '';
in
{
  good = phased "good" "echo done > $out";
  bad = phased "bad" "exit 3";
  slow = phased "slow" "${bb} sleep 600";
  reader = phased "reader" "${bb} cat '${odd}/)' ${odd}/contents > $out; echo ${odd} >> $out";
}
