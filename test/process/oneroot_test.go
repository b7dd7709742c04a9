package process_test

import (
	"testing"

	"ssi/lab"
	"ssi/test/harness"
)

// TestOneRoot: nodes that share a root have the same files and users, except for files made node-local by mklocalfile.
func TestOneRoot(t *testing.T) {
	t.Parallel()
	c := harness.Start(t, 2, func(o *lab.Options) { o.Root = "/" })
	c.Expect(nil, `echo hello >/srv/file; onnode 2 cat /srv/file; onnode 2 cat /etc/hostname; cat /etc/hostname`, "^hello\nnode2\nnode1\n$")
	c.Expect(nil, `mklocalfile /srv/file; onnode 2 sh -c 'echo mine >/srv/file'; cat /srv/file; onnode 2 cat /srv/file; cat /cluster/node2/srv/file; ls /cluster/node2`,
		"^hello\nmine\nmine\ndev\netc\nproc\nvar\n$")
	c.Expect(nil, `onnode 2 mkglobalfile /srv/file; cat /srv/file; ls /var/lib/ssi-nodes/2/srv`, "^mine\n$")
	c.ExpectStatus(nil, `mklocalfile /tmp/x`, 1, "^$", "^mklocalfile: /tmp/x cannot be made node-local; give an absolute path in the shared root\n$")
	c.Expect(nil, "ssi mount", "^All nodes start with the same root")
}
