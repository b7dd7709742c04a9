package services_test

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
	"ssi/test/harness"
)

// ownInit makes a node of a lab a machine whose init is systemd, in which ssi is a service and knows nothing of the lab.
const ownInit = `mkdir /sys/fs/cgroup/plain && echo 0 >/sys/fs/cgroup/plain/cgroup.procs &&
setsid -f unshare --pid --mount --cgroup --fork sh -ec '
umount -l /sys/fs/cgroup /proc; mount -t proc proc /proc; mount -t cgroup2 cgroup2 /sys/fs/cgroup
for d in /run /etc/ssi /var/lib/ssi; do mount -t tmpfs -o mode=755 tmpfs $d; done
printf "listen = \":1986\"\nmax_voters = 1\n[machine]\nservices = true\n[time]\nserve = false\n" >/etc/ssi/ssi.toml
systemctl mask getty@ console-getty
exec env container=plain /lib/systemd/systemd --show-status=no' </dev/null >/dev/null 2>&1`

// TestServicesOfAnotherInit: where systemd is the init of the machines, the cluster places its services.
func TestServicesOfAnotherInit(t *testing.T) {
	t.Parallel()
	unit, err := os.ReadFile("../packaging/ssi.service")
	testkit.Must(t, err)
	c := harness.StartServices(t, 2, vmtest.Services, func(root string) {
		testkit.WriteFile(t, root+"/etc/systemd/system/ssi.service", unit, 0o644)
		testkit.Must(t, harness.InstallPackaging(root))
		harness.OtherVersion(t, root+"/srv", "B")
	}, func(o *lab.Options) { o.Apart, o.Services, o.Disk = true, false, 1<<30 })
	says := func(n id.Node, script, want string) (out string) {
		t.Helper()
		defer func() { t.Logf("node %d: %.60s: %.200s", n, script, out) }()
		testkit.Eventually(t, want, func() bool {
			out, _ = c.Try(n, "sh", "-c", `exec nsenter -t "$(pgrep -of '^/lib/systemd/systemd --show')" -m -p -C sh -c "$0" 2>&1`, script)
			return regexp.MustCompile(want).MatchString(out)
		})
		return out
	}
	for _, n := range harness.FirstNodes(2) {
		c.Must(n, "sh", "-c", ownInit)
		says(n, "systemctl start ssi cron && echo started", "started")
	}
	says(1, "ssi cluster init --name inner --addr 10.85.0.1:1986", "node 1")
	says(1, "ssi cluster token --node 2 >/root/token && echo made", "made")
	c.Must(2, "sh", "-c", "onnode 1 cat /root/token >/root/token")
	says(2, "ssi cluster join --addr 10.85.0.2:1986 </root/token", "node 2")
	says(1, "ssi service ls --json | tr -d ' \n'", `"nodes":\[1,2\]`)
	says(1, "ssi onnode 2 setsid -f sh -c 'exec sleep 98764 <&- >&- 2>&-' && echo started", "started")
	says(2, "pgrep -cxf sleep.98764", "^1\n$")
	says(1, "echo '@reboot root pgrep -cxf sleep.98764 >/tmp/far' >/etc/cron.d/far; rm /run/crond.reboot; systemctl restart cron", "^$")
	says(1, "cat /tmp/far", "^1\n$")
	says(1, "ssi upgrade --force /srv/B", `\(1\) runs `+harness.Version+"B")
	says(2, "ssi version; systemctl show -P NRestarts ssi; pgrep -cxf sleep.98764", harness.Version+"B.*\n0\n1\n$")
	runsOn := func(n id.Node) {
		t.Helper()
		const has = "pgrep -cx cron; ip -4 -o addr | grep -c 10.85.0.200/32"
		says(n, has, "^1\n1\n$")
		says(3-n, has, "^0\n0\n$")
	}
	says(1, "ssi service place cron any --address 10.85.0.200/24", "cron runs on node")
	for _, end := range []string{"stop ssi", "kill -s STOP ssi"} {
		says(2, "systemctl start ssi; ssi service move cron 2", "cron runs on node 2")
		runsOn(2)
		says(1, "systemctl is-active cron", "^active\n$")
		says(2, fmt.Sprintf("systemctl %s && echo ended", end), "ended")
		runsOn(1)
	}
}
