# Functions for the scripts of the deb and the rpm; packaging/build.py puts them in at @COMMON@.

prepare_host() {
	systemd-sysusers /usr/lib/sysusers.d/flowstone.conf
	install -d -o flowstone -g flowstone -m 0750 /var/lib/flowstone
	# The file may hold passwords: root writes it, the daemon reads it.
	if [ "$(stat -c %G /etc/flowstone/server.properties 2>/dev/null)" = root ]; then
		chgrp flowstone /etc/flowstone/server.properties
	fi
}

# The nodes in one of these states, one a line.
nodes() {
	systemctl list-units --plain --no-legend --state="$1" flowstone.service 'flowstone@*.service' | cut -d ' ' -f 1
}

# Whether a node serves, or does so within a minute. For systemd, one that waits for other controllers, or for its replicas
# to be in sync, has started, too.
serves() {
	for _ in $(seq 60); do
		case $(systemctl show --value --property StatusText "$1") in
			waits*) sleep 1 ;;
			*) return 0 ;;
		esac
	done
	return 1
}

# Whether the cluster stays available without a node, now or within a minute. The check connects as the node does, unless
# upgrade.env sets FLOWSTONE_BOOTSTRAP and FLOWSTONE_COMMAND_CONFIG. A migrated node also has the variables of Kafka's service.
can_stop() (
	variables=/etc/flowstone/environment$(echo "$1" | sed -n 's/^flowstone@\(.*\)\.service$/.\1/p')
	set -a
	[ ! -r "$variables" ] || . "$variables"
	[ ! -r /etc/flowstone/upgrade.env ] || . /etc/flowstone/upgrade.env
	config=$(systemctl show --value --property ExecStart "$1" | sed -n -E 's/.* (--config|-c)[ =]([^ ;]+).*/\2/p')
	flowstone cluster can-stop --config "$config" --allow-unavoidable --wait 1m >/dev/null
)

# Restarts one node after another: each once the one before serves, and the cluster can do without it.
# What stops one would stop the others too, so they go on as they are.
# A node that still starts is left alone: to restart it would begin its recovery anew.
restart_nodes() {
	for node in $(nodes start); do
		echo "flowstone: $node is still starting, with the older version; once it serves: systemctl restart $node" >&2
	done
	for node in $(nodes active); do
		if ! can_stop "$node"; then
			echo "flowstone: $node and nodes after it were not restarted, because 'flowstone cluster can-stop' did not pass; see upgrade.md in the manual, then: systemctl restart NODE" >&2
			return
		fi
		if ! "$@" restart "$node"; then
			echo "flowstone: $node did not start again, and nodes after it were not restarted; see: journalctl -u $node" >&2
			return
		fi
		if ! serves "$node"; then
			echo "flowstone: $node $(systemctl show --value --property StatusText "$node"), and nodes after it were not restarted; once it serves: systemctl restart NODE" >&2
			return
		fi
	done
}

# Names the directories that hold data, those of /etc/flowstone included.
say_where_data_is() {
	kept=$(
		{
			echo /var/lib/flowstone
			sed -n -E 's/^[[:space:]]*(log\.dirs?|metadata\.log\.dir)[[:space:]]*[=:][[:space:]]*//p' /etc/flowstone/*.properties 2>/dev/null |
				tr ',' '\n' | sed 's/^[[:space:]]*//' | grep -v '^/var/lib/flowstone'
		} | sort -u | while read -r dir; do
			[ ! -d "$dir" ] || echo "  $dir"
		done
	)
	if [ -n "$kept" ]; then
		printf 'flowstone: the data is kept. Delete it by hand if nobody needs it:\n%s\n' "$kept"
	fi
	tuned=$(ls /etc/sysctl.d/zz-flowstone-host.conf /etc/tmpfiles.d/flowstone-host.conf 2>/dev/null || true)
	if [ -n "$tuned" ]; then
		echo "flowstone: the host stays as \`flowstone host tune\` set it. To undo that, delete this and restart the host:" $tuned
	fi
}
