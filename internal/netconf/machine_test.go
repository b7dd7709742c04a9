package netconf

import (
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// bonds is the test of bonds: the kernel of many computers has no bonding.
func bonds() vmtest.Inside {
	return vmtest.Inside{Test: "TestBondAndVLAN", Modules: []string{"veth", "bonding", "8021q"}, Env: testkit.InOwnNetwork} // its network is the test's own
}

func TestMain(m *testing.M) { bonds().Main(m, vmxnet3()) }

// TestMachineBondAndVLAN runs TestBondAndVLAN in a machine.
func TestMachineBondAndVLAN(t *testing.T) { runInside(t, bonds()) }

func runInside(t *testing.T, test vmtest.Inside) {
	test.Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}
