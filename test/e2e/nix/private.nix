{ server }: with import ./prelude.nix; let
  hashed = text: { outputHashMode = "flat"; outputHashAlgo = "sha256"; outputHash = builtins.hashString "sha256" text; };
  fetch = name: url: derivation ({ inherit name url; system = "builtin"; builder = "builtin:fetchurl"; } // hashed "${name}\n");
  withToken = name: text: mk name ({ impureEnvVars = [ "TOKEN" "OTHER" ]; } // hashed text);
  login = name: withToken name "${name}\n" ''
    echo "token $TOKEN, other $OTHER, unnamed ''${UNNAMED-}, files $(${bb} ls /build)."
    ${bb} wget -qO $out --header "token: $TOKEN" ${server}/token/${name}'';
in {
  private = fetch "private" "${server}/private/private";
  redirected = fetch "redirected" "${server}/redirect/redirected";
  vanished = fetch "vanished" "${server}/gone";
  variable = login "variable";
  leaking = withToken "leaking" "" "echo $TOKEN > $out";
  ordinary = mk "ordinary" { impureEnvVars = [ "TOKEN" ]; } "echo \"token \${TOKEN-}.\" > $out";
  servedPrivate = fetch "served-private" "${server}/private/served-private";
  servedVanished = fetch "served-vanished" "${server}/gone";
  servedVariable = login "served-variable";
  storedPrivate = fetch "stored-private" "${server}/private/stored-private";
}
