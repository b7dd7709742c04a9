package image

import (
	"os"
	"testing"

	"ssi/internal/inspect"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

func insideWithPorts() vmtest.Inside {
	test := inside()
	test.Test = "TestMachinePorts"
	return test
}

// TestMachinePorts needs a machine, because many kernels for virtual machines lack ioperm and iopl.
func TestMachinePorts(t *testing.T) {
	if os.Getenv(inside().Env) == "" {
		program := compile(t, "state", "-static")
		insideWithPorts().Run(t, func(binary, tree string, modules []string, image string) error {
			_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
				Programs: []initramfs.Program{{Source: program, Path: "/bin/state"}}}, image)
			return err
		})
		return
	}
	inspector, err := inspect.Load()
	testkit.Must(t, err)
	defer inspector.Close()
	for state, refused := range map[string]bool{"one port": true, "all ports in a thread": true, "former ports": false} {
		s := startSubject(t, "/bin/state", state, "/")
		s.inspector = inspector
		if _, err := s.save(); refused {
			wantRefusal(t, err, "I/O ports")
		} else {
			testkit.Must(t, err)
		}
		s.do("")
	}
}
