# shellcheck shell=bash
# The start of each check of `cargo xtask dist --check`. A check runs in an empty folder outside the checkout,
# as the first process of new mount, network, host name and process namespaces. Its argument is the artefact.
set -Eeuo pipefail
trap 'echo "${BASH_SOURCE[0]}:$LINENO failed: $BASH_COMMAND" >&2' ERR
PATH=$PATH:/usr/sbin:/sbin
ip link set lo up
(cd "$(dirname "$1")" && sha256sum --check --quiet SHA256SUMS)

# Runs the command blocks of the README with this node.
quick_start() {
  [[ $("$1" --version) == "rivven-node $VERSION"$'\n'* ]]
  RIVVEN_NODE=$1 REQUIRE=kcat,unshare "$XTASK" manual README.md --dir "$PWD/quick-start"
}

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
  local end=$((SECONDS + 120))
  until "$@" >attempt 2>&1; do
    if ((SECONDS > end)); then
      cat attempt >&2
      return 1
    fi
    sleep 0.2
  done
}

has_notices() {
  grep -q '^redb v' "$1/share/doc/rivven-node/THIRD-PARTY-LICENSES.txt"
  grep -q 'pkg:cargo/redb@' "$1/share/doc/rivven-node/rivven-node.cdx.json"
}

# Checks the files that the archive and the package install below a prefix.
has_all_files() {
  has_notices "$1"
  [ -s "$1/share/doc/rivven-node/docs/operate/deployment.md" ]
  bash -ec '. "$0"; complete -p rivven-node' "$1/share/bash-completion/completions/rivven-node" >/dev/null
}
