use clap::Args;
use clap_complete::Shell;

use crate::cli;
use crate::failure::Failure;
use crate::store::Context;

/// Print a completion script for a shell
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  kvdb completions bash > ~/.local/share/bash-completion/completions/kvdb
  kvdb completions fish > ~/.config/fish/completions/kvdb.fish
  kvdb completions zsh > ~/.zfunc/_kvdb

For zsh, also put `fpath+=~/.zfunc` before `compinit` in ~/.zshrc.

In bash, fish and zsh, keys are completed, too. They are read from the store that the typed line names with --store, else \
from the one in KVDB_URL, else from the default store.")]
pub(crate) struct Completions {
    shell: Shell,
}

impl Completions {
    pub(super) async fn run(self, context: &Context) -> Result<(), Failure> {
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut cli::command(), "kvdb", &mut script);
        match self.shell {
            Shell::Bash => script.extend_from_slice(BASH_KEYS.as_bytes()),
            Shell::Fish => script.extend_from_slice(FISH_KEYS.as_bytes()),
            Shell::Zsh => script = zsh_with_keys(&String::from_utf8_lossy(&script)).into_bytes(),
            _ => {}
        }
        context.out.value(&script)
    }
}

/// Adds the keys of the store to the completions. `compgen -W` would execute a key such as `$(rm file)`.
const BASH_KEYS: &str = r#"
_kvdb_command() {
    local words i
    read -ra words <<< "${COMP_LINE:-${COMP_WORDS[*]}}"
    for ((i = 1; i < ${#words[@]}; i++)); do
        case ${words[i]} in
            --store | --domain | --timeout) ((i++)) ;;
            -*) ;;
            *) echo "${words[i]}"; return ;;
        esac
    done
}
_kvdb_keys() {
    _kvdb "$@"
    local current="${COMP_WORDS[COMP_CWORD]}" key
    case " ${COMP_WORDS[*]:1:COMP_CWORD-1} " in
        *" get "* | *" put "* | *" edit "* | *" del "* | *" history "* | *" watch "* | *" wait "*) ;;
        *" ls "* | *" list "* | *" tree "* | *" cp "* | *" mv "*) [[ $(_kvdb_command) =~ ^(ls|list|tree|cp|mv)$ ]] || return ;;
        *) return ;;
    esac
    [[ $current == -* ]] && return
    # COMP_WORDS would split a URI at its colons.
    local words options=() i
    read -ra words <<< "${COMP_LINE//[\'\"]/}"
    for ((i = 1; i < ${#words[@]}; i++)); do
        case ${words[i]} in
            --store | --domain) options+=("${words[i]}" "${words[i + 1]}") ;;
            --store=* | --domain=*) options+=("${words[i]}") ;;
        esac
    done
    COMPREPLY=()
    while IFS= read -r key; do
        [[ $key == "$current"* ]] && COMPREPLY+=("$(printf %q "$key")")
    done < <(kvdb "${options[@]}" --timeout 1s ls --keys 2>/dev/null)
}
complete -F _kvdb_keys -o bashdefault -o default kvdb
"#;

const FISH_KEYS: &str = r#"
function __kvdb_keys
    set -l words (commandline -opc)
    set -l options
    for i in (seq (count $words))
        switch $words[$i]
            case --store --domain
                set -a options $words[$i] $words[(math $i + 1)]
            case '--store=*' '--domain=*'
                set -a options $words[$i]
        end
    end
    kvdb $options --timeout 1s ls --keys 2>/dev/null
end
complete -c kvdb -n "__fish_seen_subcommand_from get put edit del history watch wait" -f -a "(__kvdb_keys)"
complete -c kvdb -n "__fish_kvdb_using_subcommand ls list tree cp mv" -f -a "(__kvdb_keys)"
"#;

/// Completes each key argument with the function in [`ZSH_KEYS`], which is inserted after the first line, `#compdef`.
fn zsh_with_keys(script: &str) -> String {
    let mut text = String::with_capacity(script.len() + ZSH_KEYS.len());
    for (number, line) in script.lines().enumerate() {
        let is_key = ["':key", "'::key", "'::directory", "':from:", "':to:"].iter().any(|name| line.starts_with(name));
        text.push_str(&if is_key { line.replace(":_default'", ":_kvdb_keys'") } else { line.to_owned() });
        text.push('\n');
        if number == 0 {
            text.push_str(ZSH_KEYS);
        }
    }
    text
}

const ZSH_KEYS: &str = r#"
_kvdb_keys() {
    # `words` no longer has the options before the subcommand.
    local -a typed flags keys
    typed=("${(@Q)${(z)LBUFFER}}")
    local -i i
    for ((i = 2; i <= $#typed; i++)); do
        case $typed[i] in
            (--store|--domain) flags+=("$typed[i]" "$typed[i+1]") ;;
            (--store=*|--domain=*) flags+=("$typed[i]") ;;
        esac
    done
    keys=("${(@f)$(kvdb $flags --timeout 1s ls --keys 2>/dev/null)}")
    compadd -a keys
}
"#;
