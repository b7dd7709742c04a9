package upgrade_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// The previous release works with the names and addresses that only this version accepts, and with a reload.
func TestConfigInMixedCluster(t *testing.T) {
	testkit.Long(t, "it builds the previous release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Former = old })
	c.Must(3, "sed", "-i", `s/^name.*/name = "N3.example.org"/; s/:1985//`, "/etc/ssi/ssi.toml")
	testkit.Must(t, c.Upgrade(c.Context(), 3))
	testkit.Must(t, c.Crash(c.Context(), 3))
	c.WaitState(1, 3, api.Down)
	testkit.Must(t, c.StartNode(c.Context(), 3))
	c.WaitState(1, 3, api.Up)
	c.WaitServing(harness.FirstNodes(3))
	c.ExpectEqual("the named node", c.Must(1, "onnode", "n3.example.org", "clusternode_num"), "3\n")

	c.Script(3, `printf 'mac,name,rack\r52:54:00:77:00:08,GPU01,7\r52:54:00:77:00:09,n9.example.org,7\r' | addnode --list -`)
	c.Script(1, "chnode GPU01 --arch amd64 && clustertab | grep n9.example.org && rmnode n9.example.org")
	c.Script(3, "chnode gpu01 --boot uki | grep GPU01")

	c.Script(3, `printf '[cvip]\naddress = ["10.85.0.50/24"]\n' >>/etc/ssi/ssi.toml`)
	c.MustFail(3, 1, []string{"node2 (2): runs a version without `ssi reload`", "no node was changed"}, "ssi", "reload")
	c.Must(3, "ssi", "reload", "--node", "n3.example.org")
	c.WaitOutput(1, "cluster -v", "10.85.0.50")
}
