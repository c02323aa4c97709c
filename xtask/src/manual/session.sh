# The start of each script of `cargo xtask manual`. The script is the first process of new user, network,
# mount and process namespaces, so the default ports are free, and no process outlives it.
set -e -o pipefail
export OUTPUT=$SESSION/output SERVER_OUTPUT=$SESSION/server YAML=$SESSION/block.yaml
# The machine may be loaded.
export RIVVEN_RAFT_ELECTION_TIMEOUT_MIN_MS=1s RIVVEN_RAFT_ELECTION_TIMEOUT_MAX_MS=2s
place='the scene'
exec 3>&2
touch "$OUTPUT" "$SERVER_OUTPUT"

explain() {
  status=$?
  if [ "$status" != 0 ]; then
    echo "$place failed with status $status; its files are in $SESSION" >&3
    tail -n 30 "$OUTPUT" "$SERVER_OUTPUT" >&3
  fi
  # Each node preallocates tens of MiB. The scripts and the logs stay.
  find "$SESSION" -type f -size +1M ! -name '*.log' -delete 2> /dev/null || true
}
trap explain EXIT

ip link set lo up
printf '127.0.0.1 localhost node-1 %s\n127.0.0.2 node-2\n127.0.0.3 node-3\n' "$HOSTNAME" > "$SESSION/hosts"
mount --bind "$SESSION/hosts" /etc/hosts
mount --bind "$SESSION/var" /var/lib

# Repeats a command until it succeeds, for at most two minutes.
eventually() {
  local end=$((SECONDS + 120))
  until "$@" > "$SESSION/attempt" 2>&1; do
    if ((SECONDS > end)); then cat "$SESSION/attempt" >&3; return 1; fi
    sleep 0.2
  done
}

# Whether the node with the admin port HOST PORT serves clients.
is_ready() (
  exec 4<> "/dev/tcp/$1/$2" || exit
  printf 'GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n' >&4
  read -r _ code _ <&4 && [ "$code" = 200 ]
)

# Checks a comment such as `# prints 1000`.
prints() {
  local printed
  printed=$(cat)
  echo "$printed"
  [ "${printed//[[:space:]]/}" = "$1" ]
}

# Ends the node that occupies the terminal, as Ctrl-C would. It must have run until now.
stop_server() {
  if [ -n "${server-}" ]; then
    kill "$server" && wait "$server" || return
    server=
  fi
}

has_started() {
  [ ! -e "/proc/$server" ] && return
  if [ "$1" = dev ]; then grep -q '^Ready' "$SERVER_OUTPUT"; else grep -q ' 0A ' /proc/net/tcp; fi
}

# A command that would occupy the terminal runs on, as in another terminal, until the next such one.
rivven-node() {
  if ((BASH_SUBSHELL > 0)) || [[ ! $1 =~ ^(dev$|--) || " $* " =~ \ --(check|help|version)\  ]]; then
    command rivven-node "$@"
    return
  fi
  stop_server
  : > "$SERVER_OUTPUT"
  "$SESSION/../bin/rivven-node" "$@" >> "$SERVER_OUTPUT" 2>&1 &
  server=$!
  eventually has_started "$1"
  kill -0 "$server"
}

# Runs a node in the background. PID is the process id of the first.
start_node() {
  "$SESSION/../bin/rivven-node" "$@" 2>> "$SESSION/nodes.log" &
  PID=${PID-$!}
}

# A scene waits for the status of every node. A block may ask any of them, and one may see the cluster
# complete before another does.
scene_empty() { :; }

# Starts node N of the scene `cluster`.
start_member() {
  start_node --node-id "node-$1" --data-dir "$SESSION/node-$1" --security-mode insecure_dev \
    --client-addr "127.0.0.$1:9092" --cluster-addr "127.0.0.$1:9093" --admin-addr "127.0.0.$1:9094" \
    --seeds 127.0.0.1:9093,127.0.0.2:9093,127.0.0.3:9093
}

scene_cluster() {
  local n
  for n in 1 2 3; do start_member "$n"; done
  for n in 1 2 3; do eventually is_ready "127.0.0.$n" 9094; done
  for n in 1 2 3; do eventually rivven-node status --admin "127.0.0.$n:9094"; done
}

# Takes further arguments of `setup`.
scene_secure() {
  local file admin
  rivven-node setup --out cluster "$@"
  for file in cluster/*/node.yaml; do start_node --config "$file"; done
  export RIVVEN_CLIENT_CONFIG=$PWD/cluster/client/client.yaml
  for admin in $(sed -n '/^admin:/s/admin:\|[]",[]/ /gp' "$RIVVEN_CLIENT_CONFIG"); do
    eventually rivven-node status --admin "$admin"
  done
}
