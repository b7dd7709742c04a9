package services_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// plainSystemd starts Debian's own init in namespaces of a node, without ssi, runs a script there, and ends it. It
// masks the NFS server, as ssi does on a node with a shared root.
const plainSystemd = `unshare --pid --mount --cgroup --fork --kill-child sh -c '
mount --make-rprivate / && umount -l /sys/fs/cgroup /proc && mount -t proc proc /proc && mount -t cgroup2 cgroup2 /sys/fs/cgroup &&
rm -rf /run/systemd && for u in getty@ console-getty networking systemd-timesyncd systemd-machine-id-commit; do ln -sf /dev/null /etc/systemd/system/$u.service; done &&
mkdir -p /run/systemd/system && for u in nfs-server nfs-kernel-server nfs-mountd nfsdcld; do ln -s /dev/null /run/systemd/system/$u.service; done &&
exec env container=plain /lib/systemd/systemd --show-status=no' &
for i in $(seq 600); do [ -S /run/systemd/private ] && break; sleep 0.1; done
init=$(pgrep -of '^/lib/systemd/systemd --show')
nsenter -t $init -m -p -C "$@"
status=$?
kill -9 $init
exit $status`

// TestPackages: packages with services are installed, restarted, upgraded and removed on a node. The running services
// and listeners must match those under Debian's own init.
func TestPackages(t *testing.T) {
	if os.Getenv("SSI_TEST_PACKAGES") == "" {
		t.Skip("skipped: it takes ten minutes; `make test-all AREA=packages` runs it")
	}
	groups := strings.ReplaceAll(groupsToTest(), " chrony", "") // a lab shares the host's clock
	prepare := func(root string) {
		testkit.Must(t, vmtest.Fetch(t.Context(), root, strings.Split(strings.TrimSpace(groups), "\n")...))
		for name, text := range packageFiles(t, groups) {
			testkit.WriteFile(t, filepath.Join(root, name), text, 0o755)
		}
	}
	big := func(o *lab.Options) { o.Disk = 4 << 30 }
	own := harness.StartServices(t, 1, vmtest.Services, prepare, big)
	own.WaitSystemd(1)
	plain := harness.StartServices(t, 1, vmtest.Services, prepare, big, harness.WithName("plain"), func(o *lab.Options) { o.Services = false })
	said := make(chan []string, 1)
	go func() { said <- packagesOn(t, plain.Console, "sh", "-c", plainSystemd, "sh", "/root/packages.sh") }()
	with, without := packagesOn(t, own.Exec, "/root/packages.sh"), <-said
	t.Logf("under Debian's own init:\n%s", strings.Join(without, "\n"))
	if diff := cmp.Diff(without, with); diff != "" {
		t.Errorf("under ssi (+) and under Debian's own init (-):\n%s", diff)
	}
}

// packagesOn runs packages.sh on node 1 of a lab and returns its output.
func packagesOn(t *testing.T, run func(context.Context, id.Node, ...string) ([]byte, int, error), argv ...string) []string {
	out, _, err := run(t.Context(), 1, argv...)
	lines := strings.Split(strings.TrimSpace(string(out)), "\n")
	end := slices.Index(lines, "done")
	if err != nil || end < 0 {
		return append(lines, "it did not end")
	}
	return lines[:end]
}
