package upgrade_test

import (
	"testing"

	"ssi/internal/api"
	"ssi/internal/testkit"
	"ssi/lab"
	"ssi/test/harness"
)

// TestUpgradeRelays: sockets and FIFOs work in both directions between this version and the last release.
func TestUpgradeRelays(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.StartCFS(t, 3, roomy, func(o *lab.Options) { o.Former = old })
	c.Install("unixsockets.py")
	c.Script(1, "ssi upgrade --node 2 "+releases(c, "rm B", 1)+"/A")
	rolesRun(c, "A", 2)
	for _, nodes := range []string{"/srv/new 2 3 1", "/srv/old 3 2 2"} {
		c.Script(1, "/usr/bin/python3 -BS /srv/unixsockets.py "+nodes+" stream back_pressure packets descriptors "+
			"closed_behind_unread_data fifo_blocking fifo_atomic datagram_replies")
	}
}

// TestUpgradeMigratedRelays: a process keeps its pipes and named sockets while it migrates between this version and
// the last release.
func TestUpgradeMigratedRelays(t *testing.T) {
	testkit.Long(t, "it builds the last release")
	t.Parallel()
	old := releasedBinary(t, previous)
	c := harness.Start(t, 3, harness.WithProfile("lan"), func(o *lab.Options) { o.Former, o.Root = old, "/" })
	for _, n := range harness.FirstNodes(2) {
		testkit.Must(t, c.Upgrade(c.Context(), n))
		testkit.Must(t, c.Crash(c.Context(), n))
		c.WaitState(3, n, api.Down)
		testkit.Must(t, c.StartNode(c.Context(), n))
		c.WaitState(3, n, api.Up)
		c.WaitServing(harness.FirstNodes(3))
		c.WaitSettled(3)
	}
	c.Install("pipes.py", "named.py")
	for _, tour := range []string{"2 3 2 1", "3 2 1"} { // the first relay is a link, or is not
		c.Expect(nil, harness.DialogPrelude+`run /usr/bin/python3 /srv/pipes.py; ask
for n in `+tour+`; do migrate $n $P >/dev/null; ask; done; end`, "^(ok\n)+whole\nstatus 42\n$")
		c.Expect(nil, harness.DialogPrelude+`rm -rf n; run /usr/bin/python3 /srv/named.py serve; read -r _ <&4
mkfifo $D/5 $D/6; /usr/bin/python3 /srv/named.py ask <$D/5 >$D/6 3>&- & C=$!; exec 5>$D/5 6<$D/6; read -r _ <&6
for n in `+tour+`; do migrate $n $P >/dev/null; ask; echo >&5; read -r line <&6; echo $line; done; exec 5>&-; wait $C; echo $?; end
while grep -q '@packets\|datagrams' /proc/net/unix; do sleep 0.01; done`, "^(ok\n)+42\nstatus 42\n$")
	}
}
