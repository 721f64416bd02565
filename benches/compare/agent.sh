# The shell of one host runs this. It makes the run's directories, receives the agent, and removes all when the agent has ended.
# connection.py sets `name` and `bytes`, and the arguments: the directories in which a new directory `name` is made.

made=0
cgroup=$name-$$

remove_all() {
  left=$made
  for parent in "$@"; do
    [ "$left" -gt 0 ] || break
    left=$((left - 1))
    rm -rf "$parent/$name" || return 1
  done
  for group in /sys/fs/cgroup/"$cgroup"-* /sys/fs/cgroup/memory/"$cgroup"-*; do
    [ ! -d "$group" ] || rmdir "$group" || return 1
  done
}

# The agent's programs are being killed meanwhile, and may hold their files and cgroups a little longer.
clean() {
  trap '' HUP INT TERM PIPE
  attempts=0
  until remove_all "$@" 2>/dev/null; do
    attempts=$((attempts + 1))
    [ "$attempts" -lt 60 ] || { echo "cannot remove $name in $*" >&2; exit 1; }
    sleep 1
  done
}

trap 'clean "$@"' EXIT
trap 'exit 1' HUP INT TERM PIPE

for parent in "$@"; do
  if [ -e "$parent/$name" ]; then
    echo "$parent/$name exists. Another run uses it, or has ended less than a minute ago. After a reboot of the host, remove it." >&2
    exit 1
  fi
  mkdir -m 700 "$parent/$name" || exit 1
  made=$((made + 1))
  echo "flowstone-bench directory $(CDPATH='' cd "$parent/$name" && pwd -P)"
done
echo "flowstone-bench cgroup $cgroup"
echo "flowstone-bench connection ${SSH_CONNECTION:-}"
echo "flowstone-bench ready"

agent=$1/$name/flowstone-blast
head -c "$bytes" >"$agent" && chmod 700 "$agent" || exit 1
echo "flowstone-bench received"
(cd "$1/$name" && TMPDIR=$(pwd -P) exec ./flowstone-blast agent)
exit
