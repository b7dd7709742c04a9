package harness

import (
	"fmt"
	"os/exec"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/lab"
)

// StartServices starts a lab whose nodes share a Debian root with these packages and run its services. If change is
// not nil, it can edit the root first.
func StartServices(t *testing.T, n int, packages string, change func(root string),
	more ...func(*lab.Options)) *Cluster {
	t.Helper()
	root := t.TempDir()
	out, err := exec.Command("tar", "-C", root, "-xf", vmtest.DebianRoot(t, packages)).CombinedOutput()
	if err != nil {
		t.Fatalf("unpack Debian: %v: %s", err, out)
	}
	if change != nil {
		change(root)
	}
	of := []func(*lab.Options){WithProfile("lan"), func(o *lab.Options) { o.Root, o.Services = root, true }}
	return Start(t, n, append(of, more...)...)
}

// WaitSystemd waits until systemd has finished starting on the first n nodes.
func (c *Cluster) WaitSystemd(n int) {
	c.T.Helper()
	for _, node := range FirstNodes(n) {
		c.WaitMatch(node, "ssi services sh -c 'systemctl is-system-running || systemctl status --failed'",
			`^running\n$`)
	}
}

// InstallPackaging adds to a Debian root the files that the ssi package provides for other programs.
func InstallPackaging(root string) error {
	out, err := exec.Command("sh", "-c", `cp -r ../packaging/etc ../packaging/usr "$0" &&
DEBIAN_FRONTEND=noninteractive chroot "$0" pam-auth-update --package`, root).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

// AddNapService returns a function that adds nap.service, which only sleeps, to a Debian root.
func AddNapService(t *testing.T) func(root string) {
	return func(root string) {
		testkit.WriteFile(t, root+"/etc/systemd/system/nap.service",
			"[Service]\nExecStart=/bin/sleep 9999\n[Install]\nWantedBy=multi-user.target\n", 0o644)
	}
}

// SetCVIP replaces the [cvip] table of node n in a three-node lab, and restarts its node daemon.
func (c *Cluster) SetCVIP(n id.Node, table string) {
	c.T.Helper()
	c.Must(n, "sh", "-c",
		`sed -i '/^.cvip/,$d' /etc/ssi/ssi.toml; printf '[cvip]\n%s\n' "$0" >>/etc/ssi/ssi.toml`, table)
	c.KillNodeDaemon(n)
	c.WaitServing(FirstNodes(3))
}
