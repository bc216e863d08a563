# Sources that name other store paths. `private` must stay on the client.
{ tag, built ? null }: with import ./prelude.nix;
let
  private = builtins.toFile "private" "private text of ${tag}";
  needed = builtins.toFile "needed" "needed by ${tag}";
  mention = builtins.toFile "mention" "${needed} ${builtins.unsafeDiscardStringContext private}";
in
{
  copyOfMention = mk "copy-of-mention" { } "for path in $(cat ${mention}); do cat $path || echo $path; done >$out";
  existingFiles = mk "existing-files" { src = ./project; } "cd $src; for file in *; do [ ! -e $file ] || echo $file; done >$out";
  selfish = mk "selfish" { } "echo $out ${needed} >$out";
  user = mk "user" { } "cat $(cat ${builtins.storePath built}) >$out";
}
