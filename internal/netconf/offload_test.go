package netconf

import (
	"os"
	"slices"
	"testing"

	"github.com/vishvananda/netlink"

	"ssi/internal/testkit"
	"ssi/internal/vm"
	"ssi/internal/vmtest"
)

func TestActiveFeatures(t *testing.T) {
	active, err := activeFeatures("lo")
	if err != nil || !slices.Contains(active, "loopback") || usesLRO("lo") {
		t.Errorf("lo has %q, %v", active, err)
	}
}

func vmxnet3() vmtest.Inside {
	return vmtest.Inside{Test: "TestMachineLRO", Modules: []string{"vmxnet3"}, Env: "SSI_TEST_LRO",
		Equip: func(_ *vmtest.Net, s *vm.Spec) { s.NICs = []vm.NIC{{Segment: "lan", Model: "vmxnet3"}} }}
}

// The driver of this card turns large receive offload on.
func TestMachineLRO(t *testing.T) {
	if os.Getenv(vmxnet3().Env) == "" {
		vmtest.Long(t)
		runInside(t, vmxnet3())
		return
	}
	card := &netlink.Device{Name: "eth0"}
	testkit.Must(t, netlink.LinkSetUp(card))
	if links, err := LinksWithLRO(); err != nil || !slices.Equal(links, []string{"eth0"}) {
		t.Fatalf("as the driver leaves it: %q, %v", links, err)
	}
	testkit.Must(t, netlink.LinkSetDown(card))
	start(t, Options{Interfaces: parse(t, "[[interface]]\nname = \"eth0\"\naddress = [\"10.1.0.1/24\"]\n")})
	testkit.Eventually(t, "the card is up", func() bool {
		l, err := netlink.LinkByName("eth0")
		return err == nil && l.Attrs().OperState != netlink.OperDown
	})
	if links, err := LinksWithLRO(); err != nil || len(links) > 0 {
		t.Errorf("after its configuration: %q, %v", links, err)
	}
}
