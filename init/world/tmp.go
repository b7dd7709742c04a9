package world

import (
	"errors"

	"ssi/internal/api"
)

// tmpScript applies tmpfiles.d(5) to a shared /tmp. The distribution's units would remove the files of other nodes.
//
// At boot it only creates files, and removes the private directories of this node's earlier boots. Their twins in the
// node-local /var/tmp identify them.
//
// Cleaning by age follows the distribution's rules, on one node at a time. systemd-tmpfiles spares the sockets and
// private directories that are in use, but it knows only those of its own node, so the script excludes all of them.
const tmpScript = `export LC_ALL=C
case $1 in
boot)
	now=$(tr -d - </proc/sys/kernel/random/boot_id)
	find /var/tmp -maxdepth 1 -uid 0 -name 'systemd-private-*' ! -name "*-$now-*" -printf '%f\n' |
		sed -n 's/^\(systemd-private-[0-9a-f]\{32\}\)-.*/\1/p' | sort -u |
		while read -r old; do rm -rf --one-file-system "/tmp/$old"-*; done
	exec systemd-tmpfiles --create --boot --prefix=/tmp ;;
clean)
	exec 9>>` + api.NodesDir + `/tmp.lock
	flock -n 9 || exit 0
	mkdir -p /run/tmpfiles.d
	{
		echo 'x /tmp/systemd-private-*'
		find /tmp -xdev -type s -print0 | tr -c '\000A-Za-z0-9./_-' '?' | tr '\000' '\n' | sort -u | sed 's/^/x /'
	} >/run/tmpfiles.d/ssi-tmp.conf || exit
	exec systemd-tmpfiles --clean --prefix=/tmp ;;
esac
`

const (
	tmpScriptPath = "/run/systemd/ssi-tmp"

	tmpSetupDropIn = `[Service]
ExecStart=
ExecStart=-/bin/sh ` + tmpScriptPath + ` boot
ExecStart=systemd-tmpfiles --create --remove --boot --exclude-prefix=/dev --exclude-prefix=/tmp
`
	tmpCleanDropIn = `[Service]
ExecStart=
ExecStart=systemd-tmpfiles --clean --exclude-prefix=/tmp
ExecStart=/bin/sh ` + tmpScriptPath + ` clean
`
)

// protectSharedTmp keeps this node's systemd from removing the files of a shared /tmp.
func protectSharedTmp() error {
	if !exists(api.SharedTmpMark) {
		return nil
	}
	return errors.Join(write(tmpScriptPath, tmpScript, 0o644),
		write(units+"/systemd-tmpfiles-setup.service.d/ssi.conf", tmpSetupDropIn, 0o644),
		write(units+"/systemd-tmpfiles-clean.service.d/ssi.conf", tmpCleanDropIn, 0o644))
}
