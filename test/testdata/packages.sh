#!/bin/sh
# packages.sh: installs, restarts, upgrades and removes each group of packages in /root/groups, as people do, and prints
# which of their units run and where they listen. The last line is "done".
export DEBIAN_FRONTEND=noninteractive

settled() { while systemctl list-jobs | grep -q '^ *[0-9]'; do sleep 1; done; }

# The units and scripts that are installed now and were not at first.
units() {
	{ ls /lib/systemd/system; ls /etc/init.d | sed 's/$/.service/'; } | grep -E '[^@]\.(service|socket|timer)$' | sort -u |
		comm -23 - /root/units
}

# The current state of each unit. A unit in a restart loop counts as failed.
states() {
	units >/root/new
	while settled; xargs -r systemctl is-active </root/new >/root/states; grep -q activating /root/states; do sleep 1; done
	paste -d ' ' /root/new /root/states
	# A service of Type=simple is active before it listens.
	now=$(ports)
	until before=$now; sleep 4; now=$(ports); [ "$now" = "$before" ]; do :; done
	echo "$now"
}

ports() {
	ss -Hlntup | awk '/rpc\.statd|"ssi"|:1985 / {next} # statd uses random ports; ssi is not under test
		{n = split($5, a, ":"); if (a[n] < 32768) print "listens", $1, a[n]}' | sort -u
}

apt() {
	apt-get -y --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "$@" </dev/null >/root/log 2>&1 || { echo "apt-get $1: status $?"; grep -E '^(E:|dpkg: error| )' /root/log | tail -n 5; }
}

grep -qw "$(uname -n)" /etc/hosts || echo "127.0.1.1 $(uname -n)" >>/etc/hosts # as the installer of Debian has it
settled
: >/root/units
units >/root/new && mv /root/new /root/units
/root/works.sh openssh-server
/root/works.sh cron
while read -r group; do
	echo "== $group"
	# shellcheck disable=SC2086 # they are several words
	{
		apt install $group
		for p in $group; do /root/works.sh "$p"; done
		states
		running=$(paste /root/new /root/states | awk '$2 == "active" {print $1}')
		[ -z "$running" ] || systemctl restart $running || echo "restart: status $?"
		echo restarted
		states
		apt install --reinstall $group
		echo upgraded
		states
		apt purge --auto-remove $group
		echo purged
		states
	}
done </root/groups
systemctl list-units --failed --no-legend --plain | awk '$2 == "loaded" {print $1}' # not those of packages that are gone
echo done
