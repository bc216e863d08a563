{ url ? "", commit ? "", hash ? "" }: with import ./prelude.nix; let
  leaf = builtins.toFile "leaf" "leaf";
  inside = builtins.toFile "inside" ''
    ${bb} mkdir m; ${bb} mount -t tmpfs none m; echo > m/f; ${bb} chown 0:0 m/f; ${bb} id -u
    echo > f; ${bb} chmod 4755 f || echo no setuid
  '';
in {
  nested = mk "nested" { } "${bb} unshare -rm ${bb} sh -eu ${inside} > $out";
  download = mk "download" { outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = builtins.hashString "sha256" "bundle\n127.0.0.9 mirror\n"; }
    "${bb} cat /etc/ssl/certs/ca-certificates.crt > $out; ${bb} grep mirror /etc/hosts >> $out; ${bb} grep dns /etc/nsswitch.conf";
  profile = derivation { name = "profile"; system = "builtin"; builder = "builtin:buildenv"; };
  container = mk "container" { requiredSystemFeatures = [ "uid-range" ]; } "echo > $out";
  graph = mk "graph" { __structuredAttrs = true; exportReferencesGraph.graph = [ [ leaf [ inside ] ] [ ] ]; }
    ''out=$(${bb} sed -n 's/.*"outputs":{"out":"\([^"]*\)".*/\1/p' .attrs.json); ${bb} cat .attrs.json > $out'';
  checkout = derivation {
    name = "checkout"; system = builtins.currentSystem; builder = "builtin:git-download";
    url = builtins.toJSON url; inherit commit; "recursive?" = "#t";
    outputHashMode = "recursive"; outputHashAlgo = "sha256"; outputHash = hash;
  };
}
