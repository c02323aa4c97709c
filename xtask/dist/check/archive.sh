# shellcheck shell=bash source-path=SCRIPTDIR
. "$(dirname "$0")/common.sh"

mkdir prefix
tar -xf "$1" -C prefix --strip-components=1
has_all_files prefix
quick_start "$PWD/prefix/bin/rivven-node"
