package lvs

import (
	"errors"
	"net/netip"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/cluster/member"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// The kernel accepts a client's packet on the interconnect afterwards, and other interfaces stay strict.
func TestAdmitForwarded(t *testing.T) {
	testkit.NeedRoot(t, "it makes a network namespace")
	testkit.Program(t, "ip")
	testkit.Must(t, sys.OnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		if err := errors.Join(os.WriteFile("/proc/sys/net/ipv4/conf/all/rp_filter", []byte("1"), 0), exec.Command("sh", "-ec", `
ip link add inner type veth peer name outer; ip link set inner up; ip link set outer up; ip link set lo up
ip addr add 10.0.0.2/24 dev inner; ip addr add 192.0.2.2/24 dev outer; ip addr add 192.0.2.50/32 dev lo`).Run()); err != nil {
			return err
		}
		accepts := func(from, link string) bool {
			return exec.Command("ip", "route", "get", "192.0.2.50", "from", from, "iif", link).Run() == nil
		}
		self := member.Info{Addr: "10.0.0.2:1985"}
		if err := admitForwarded(self, netip.MustParseAddr("10.0.0.50")); err != nil || accepts("192.0.2.9", "inner") {
			t.Errorf("a single network must stay strict: %v", err)
		}
		err := admitForwarded(self, netip.MustParseAddr("192.0.2.50"))
		if !accepts("192.0.2.9", "inner") || accepts("10.0.0.9", "outer") {
			t.Error("only the interconnect must accept packets whose reply takes another way")
		}
		return err
	}))
}
