package world

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"ssi/internal/keeper"
	"ssi/internal/whole"
)

const (
	units      = "/run/systemd/system"
	generators = "/run/systemd/system-generators"
	// Generator is the name under which this program tells systemd what starts here.
	Generator = "ssi-place"
	// startedFile is there once services have run since the start of the machine.
	startedFile = "/run/ssi/services-started"
	// shutdownScript takes the place of systemd-shutdown(8), which would kill the node with all else.
	shutdownScript = "/run/systemd/ssi-shutdown"
)

// shutdownText is that script; ssi is a link beside it, for systemd may have unmounted this program.
const shutdownText = "#!/bin/sh\nexec /run/systemd/ssi world " + ArgEnded + " \"$1\"\n"

// endingUnit tells the node at once that what is unmounted from now on is not meant for all nodes.
const endingUnit = `[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=/usr/bin/touch ` + keeper.EndMark + "\n"

// endedUnit puts shutdownScript in its place. Before that, a package must be able to replace the file.
const endedUnit = `[Unit]
DefaultDependencies=no
After=shutdown.target umount.target
Before=final.target
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/mount --bind ` + shutdownScript + " /lib/systemd/systemd-shutdown\n"

// noShellUnit takes the place of systemd's shell for run level 1: the consoles have their logins.
const noShellUnit = `[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=/bin/true
`

// awaitDLM has shared volume groups start when the node has set up the kernel's lock manager, unless they use another.
const awaitDLM = `[Service]
ExecStartPre=-/usr/bin/timeout 300 sh -ec 'test -x /usr/sbin/sanlock && exit; modprobe dlm; \
	until test -e /dev/misc/dlm-control; do sleep 1; done'
`

// stopSoon is for both units of lvmlockd(8): they wait for their volumes, of which CFS serves some until all services
// have ended.
const stopSoon = "TimeoutStopSec=10\n"

// fstabGenerator takes the place of systemd's, which would wait for the disks of other nodes: ssi mounts such lines.
const fstabGenerator = `#!/bin/sh
ours='[[:space:],](x-ssi\.)?(node=[^[:space:],]*|local)([[:space:],]|$)'
if grep -Eqs "$ours" /etc/fstab; then
	export SYSTEMD_FSTAB="$1/.fstab"
	grep -Ev "$ours" /etc/fstab >"$SYSTEMD_FSTAB"
fi
exec /lib/systemd/system-generators/systemd-fstab-generator "$@"
`

// hardwareGenerator lets the services that look after the machine's hardware run, although systemd takes itself for
// the init of a container. An empty condition removes all conditions, so it repeats the others. It is a format for the
// directory of the distribution's units.
const hardwareGenerator = `#!/bin/sh
for unit in multipathd.service multipathd.socket fstrim.service fstrim.timer irqbalance.service \
	smartmontools.service smartd.service; do
	file=%s/$unit
	[ ! -L "$file" ] && [ ! -e "/etc/systemd/system/$unit" ] && grep -qs ^ConditionVirtualization= "$file" || continue
	mkdir -p "$1/$unit.d"
	{
		printf '[Unit]\nConditionVirtualization=\n'
		sed -n -e '/^ConditionVirtualization=!container$/d' \
			-e 's/^ConditionVirtualization=no$/ConditionCPUFeature=!hypervisor/' -e /^Condition/p "$file"
	} >"$1/$unit.d/00-ssi.conf"
done
`

// trimServed trims the disks that this node serves by CFS. fstrim.service skips their mounts, which have no device.
const trimServed = `for link in /run/ssi/disks/*; do
	dir=$(findmnt -Cnfo TARGET -t fuse.cfs -S "${link##*/}") || continue
	fstrim --verbose --quiet-unsupported "$dir" || failed=1
done
exit "${failed:-0}"
`

// masked is the units that ssi takes the place of.
func masked() []string {
	return []string{
		"getty@.service", "getty-static.service", "serial-getty@.service", "console-getty.service",
		"container-getty@.service", "networking.service", "systemd-networkd.service", "systemd-networkd.socket",
		"NetworkManager.service", "dhcpcd.service", "systemd-timesyncd.service", "ntp.service", "ntpsec.service",
		"openntpd.service", "ifup@.service", "dhcpcd@.service", "connman.service",
		"systemd-networkd-wait-online.service", "chrony-wait.service", "systemd-machine-id-commit.service",
		"systemd-initctl.socket",
	}
}

// maskedFar is those that look after the disks of the root, which belong to the node that serves it.
func maskedFar() []string {
	return []string{"systemd-remount-fs.service", "systemd-fsck-root.service", "systemd-quotacheck.service",
		"quotaon.service", "systemd-growfs-root.service"}
}

// prepareRun says in /run what systemd has to leave alone. /run is that of the machine: clients find the sockets of
// services.
func prepareRun(exe, root string) error {
	err := errors.Join(
		write(units+"/ssi-ending.service", endingUnit, 0o644),
		write(units+"/ssi-ended.service", endedUnit, 0o644),
		write(units+"/final.target.d/ssi.conf", "[Unit]\nWants=ssi-ending.service ssi-ended.service\n", 0o644),
		write(shutdownScript, shutdownText, 0o755),
		os.Symlink(fmt.Sprintf("/proc/%d/exe", keeper.WorldPID), "/run/systemd/ssi"),
		write("/run/systemd/system.conf.d/00-ssi.conf", "[Manager]\nDefaultOOMScoreAdjust=0\n", 0o644),
		// chronyd tells the time, and leaves the clock alone.
		write("/run/systemd/ssi-chrony", "DAEMON_OPTS=-F 1 -x\n", 0o644),
		write(units+"/chrony.service.d/ssi.conf",
			"[Service]\nEnvironmentFile=/run/systemd/ssi-chrony\nCapabilityBoundingSet=~CAP_SYS_TIME\n", 0o644),
		write(units+"/lvmlocks.service.d/ssi.conf", awaitDLM+stopSoon, 0o644),
		write(units+"/lvmlockd.service.d/ssi.conf", "[Service]\n"+stopSoon, 0o644),
		write(units+"/rescue.service", noShellUnit, 0o644),
		writeGenerator(generators, exe, root), keepLinks(), protectSharedTmp())
	if keeper.OnMachine() {
		err = errors.Join(err,
			write(generators+"/ssi-hardware", fmt.Sprintf(hardwareGenerator, "/lib/systemd/system"), 0o755),
			write("/run/systemd/ssi-fstrim", trimServed, 0o644),
			write(units+"/fstrim.service.d/ssi.conf", "[Service]\nExecStart=/bin/sh /run/systemd/ssi-fstrim\n", 0o644))
	}
	names := masked()
	if root != RootOwn { // the kernel has one NFS server, and other nodes live on what that gives them
		// systemd cannot load an unmasked alias of a masked unit, and the package could then not be removed.
		names = append(names, "nfs-server.service", "nfs-kernel-server.service", "nfs-mountd.service",
			"nfsdcld.service")
		// Other nodes read this journal after a crash, and journald's default is 5 minutes.
		err = errors.Join(err,
			write("/run/systemd/journald.conf.d/00-ssi.conf", "[Journal]\nSyncIntervalSec=5s\n", 0o644))
	}
	if root == RootTaken {
		names = append(names, maskedFar()...)
	} else {
		err = errors.Join(err, write(generators+"/systemd-fstab-generator", fstabGenerator, 0o755))
	}
	for _, name := range names {
		err = errors.Join(err, os.Symlink(os.DevNull, filepath.Join(units, name)))
	}
	if _, none := os.Stat(startedFile); none == nil { // the machine has not started anew: what is in /tmp stays
		err = errors.Join(err, write("/run/tmpfiles.d/tmp.conf",
			"q /tmp 1777 root root -\nq /var/tmp 1777 root root -\n", 0o644))
	}
	return errors.Join(err, write(startedFile, "", 0o644))
}

// keepLinks has udev leave their names and hardware addresses to the interfaces that ssi has brought up: it finds them
// by these. See systemd.link(5).
func keepLinks() error {
	all, err := net.Interfaces()
	names := "lo"
	for _, i := range all {
		if i.Flags&net.FlagUp != 0 {
			names += " " + i.Name
		}
	}
	return errors.Join(err, write("/run/systemd/network/00-ssi.link",
		"[Match]\nOriginalName="+names+"\n[Link]\nNamePolicy=\n", 0o644))
}

// write writes a file, and makes its directory.
func write(path, text string, mode os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	return whole.Write(path, mode, []byte(text))
}

// writeGenerator has systemd call this program as Generator, with the kind of the root before the arguments of
// systemd.generator(7).
func writeGenerator(dir, exe, root string) error {
	script := fmt.Sprintf("#!/bin/sh\n[ ! -x %[1]s ] || exec %[1]s %s %s \"$@\"\n", exe, Generator, root)
	return write(filepath.Join(dir, Generator), script, 0o755)
}
