# Prints the state of a host as YAML, and changes nothing. The arguments are the names of all nodes and the host's log directories,
# both separated by commas, and its disks as NAME=DEVICE.
set -eu
export LC_ALL=C TZ=UTC
config=/etc/flowstone/server.properties

tell() {
	name=$1
	shift
	if "$@" >/dev/null 2>&1; then echo "$name: true"; else echo "$name: false"; fi
}
unit() { systemctl show --value --property "$1" flowstone; }
value() { [ ! -e "$2" ] || sed -n "s/^[[:space:]]*$1[[:space:]]*=[[:space:]]*//p" "$2" | tail -n 1 | tr -d "' \r"; }
deb_states() { dpkg-query --show --showformat '${Status}\n' "$@"; }
has_package() { deb_states "$1" | grep 'ok installed' || rpm --query "$1"; }
is_fips() { has_package flowstone-fips; }
is_installed() { has_package flowstone || is_fips; }
is_held() { deb_states flowstone flowstone-fips | grep 'hold ok installed'; }
is_stopped() { [ "$(unit ActiveState)" = inactive ]; }
has_instances() { systemctl list-units --plain --no-legend --state=active,activating 'flowstone@*.service' | grep .; }
has_disk_tools() { command -v cryptsetup && command -v mkfs.xfs && command -v systemd-cryptenroll && command -v tpm2; }

# A node that still looks for the quorum has served nobody, and could not answer can-stop.
is_running() { [ "$(unit ActiveState)" = active ] && [ "$(unit StatusText)" != 'waits for other controllers' ]; }

# An interrupted run may have replaced the program or the configuration, or formatted a directory, without a restart.
is_outdated() {
	pid=$(unit MainPID)
	[ "$pid" != 0 ] || return 1
	[ "/proc/$pid/exe" -ef /usr/bin/flowstoned ] || return 0
	started=$(date --date "$(unit ExecMainStartTimestamp)" +%s)
	for time in $(stat --format %Y $config /etc/flowstone/secrets.properties $(value log.dirs $config | sed -E 's#,|$#/meta.properties #g')); do
		[ "$time" -le "$started" ] || return 0
	done
	return 1
}

for test in is_installed is_fips is_held is_running is_stopped is_outdated has_instances has_disk_tools; do tell $test $test; done
tell has_apt command -v apt-get
# These systems have systemd-cryptenroll in a package of its own.
tell has_split_cryptsetup [ "$(systemctl --version | sed -n '1s/^systemd \([0-9]*\).*/\1/p')" -ge 256 ]
echo "roles: [$(value process.roles $config)]"
echo "host: '$(value advertised.listeners $config | sed 's#^[^/]*//##; s/:.*//')'"
echo "super_users: '$(value super.users $config)'"
# The checksum of the line of users.properties with which the node logs in.
user=$(value listener.name.controller.scram-sha-512.sasl.jaas.config $config | sed -n 's/.*users.properties:\([^}]*\)}.*/\1/p')
login=$(grep -s "^$user=" /etc/flowstone/users.properties || true)
echo "login: '${login:+$(printf %s "$login" | sha256sum | cut -d ' ' -f 1)}'"

echo "unresolved: [$(for name in $(echo "$1" | tr , ' '); do getent ahosts "$name" >/dev/null || printf "'%s', " "$name"; done)]"
shift

echo "sums: {"
for file in server.properties secrets.properties users.properties node.pem ca.pem; do
	[ ! -e "/etc/flowstone/$file" ] || echo "  $file: '$(sha256sum <"/etc/flowstone/$file" | cut -d ' ' -f 1)',"
done
echo "  }"

# Those of the present configuration come first.
echo "formatted: {"
echo "$(value log.dirs $config),$1" | tr , '\n' | awk 'NF && !seen[$0]++' | while read -r dir; do
	meta=$dir/meta.properties
	[ ! -e "$meta" ] || echo "  '$dir': {cluster: '$(value cluster.id "$meta")', node: '$(value node.id "$meta")', id: '$(value directory.id "$meta")'},"
done
echo "  }"
shift

mounted='' locked='' missing='' encrypted='' unusable='' keys=''
for disk; do
	name=${disk%%=*} device=${disk#*=}
	if mountpoint --quiet "/var/lib/flowstone/$name"; then
		mounted="$mounted '$name',"
	elif grep -qs "^$name " /etc/crypttab; then
		locked="$locked '$name',"
	elif [ ! -b "$device" ]; then
		missing="$missing '$device',"
	elif wipefs --no-act "$device" | grep -q crypto_LUKS; then
		encrypted="$encrypted '$device',"
	elif [ -n "$(wipefs --no-act "$device")" ]; then
		unusable="$unusable '$device',"
	fi
	[ ! -e "/run/flowstone-$name.key" ] || keys="$keys '$name',"
done
printf '%s: [%s]\n' mounted "$mounted" locked "$locked" missing "$missing" encrypted "$encrypted" unusable "$unusable" recovery_keys "$keys"
