package synchook

import (
	"testing"

	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func inside() vmtest.Inside {
	return vmtest.Inside{Test: "TestSync.*", Modules: []string{"fuse", "loop"}, Env: "SSI_TEST_INSIDE"}
}

func TestMain(m *testing.M) { inside().Main(m) }

// TestMachine runs the other tests on Linux 6.12.
func TestMachine(t *testing.T) {
	inside().Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules}, image)
		return err
	})
}
