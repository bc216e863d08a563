/**
 * The shell completion scripts. Each passes the words up to the cursor to `mesh completion words`. The first line of
 * the output is `files` or `programs`, which the shell completes itself, or `words`, followed by lines with a word, a
 * tab and a description.
 */

const BASH = `# Completion of mesh. In ~/.bashrc: source <(mesh completion bash)
_mesh() {
  local line=\${COMP_LINE:0:COMP_POINT} part kind word text
  local -a words=() found=() listed=()
  # bash also splits words at = and :, and replaces only the last part, which is $2.
  for part in "\${COMP_WORDS[@]:0:COMP_CWORD+1}"; do
    [[ \${#words[@]} != 0 && $line != [[:space:]]* ]] || words+=('')
    line=\${line#"\${line%%[![:space:]]*}"}
    words[-1]+=\${line:0:\${#part}}
    line=\${line:\${#part}}
  done
  words=("\${words[@]//[\\"\\'\\\\]/}")
  local before=\${words[-1]%"$2"}
  {
    read -r kind
    while IFS=$'\\t' read -r word text; do
      found+=("\${word#"$before"}")
      listed+=("\${word#"$before"}\${text:+  ($text)}")
    done
  } < <(mesh completion words -- "\${words[@]:1}" 2> /dev/null)
  case $kind/\${#found[@]}/$COMP_TYPE in
    files/*) compopt -o default ;;
    programs/*) mapfile -t COMPREPLY < <(compgen -c -- "$2") && compopt -o filenames ;;
    */[01]/*) COMPREPLY=("\${found[@]}") ;;
    # What a word stands for is shown where several are listed, and never written into the line.
    */63 | */33 | */64) COMPREPLY=("\${listed[@]}") ;;
    *) COMPREPLY=("\${found[@]}") ;;
  esac
}
complete -F _mesh mesh
`

const ZSH = `# Completion of mesh. In ~/.zshrc, after compinit: source <(mesh completion zsh)
_mesh_zsh() {
  local line
  local -a lines found listed
  lines=("\${(@f)$(mesh completion words -- "\${(@Q)words[2,CURRENT-1]}" "\${(Q)PREFIX}" 2> /dev/null)}")
  case $lines[1] in
    files) compset -P '--*='; _files ;;
    programs) _command_names -e ;;
    *)
      for line in "\${(@)lines[2,-1]}"; do
        found+=("\${line%%$'\\t'*}")
        [[ $line == *$'\\t'?* ]] && listed+=("$found[-1]  (\${line#*$'\\t'})") || listed+=("$found[-1]")
      done
      compadd -l -d listed -a found
      ;;
  esac
}
compdef _mesh_zsh mesh
# As a file of the directories of zsh it is read by the first completion, which it has to answer.
[[ \${funcstack[1]} == _mesh ]] && _mesh_zsh
true
`

const FISH = `# Completion of mesh. Once: mesh completion fish > ~/.config/fish/completions/mesh.fish
function __mesh_words
  set -l words (commandline -opc)
  set -e words[1]
  set -l word (commandline -ct)
  set -l lines (mesh completion words -- $words "$word" 2>/dev/null)
  switch "$lines[1]"
    case files
      complete -C "__mesh_has_no_completion $word"
    case programs
      complete -C "$word"
    case words
      set -e lines[1]
      string join \\n -- $lines
  end
end
complete -c mesh -f -a '(__mesh_words)'
`

export const COMPLETION_SCRIPTS: ReadonlyMap<string, string> = new Map([
  ['bash', BASH],
  ['zsh', ZSH],
  ['fish', FISH],
])
