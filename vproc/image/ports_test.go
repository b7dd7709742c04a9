package image

import (
	"os"
	"testing"

	"ssi/internal/inspect"
	"ssi/internal/testkit"
	"ssi/internal/vmtest"
	"ssi/netboot/initramfs"
)

// insideFor describes a test that runs itself in a machine.
func insideFor(name string) vmtest.Inside {
	test := inside()
	test.Test = name
	return test
}

// runInMachine reports whether the test is in its machine. If not, it runs it there, with a program of testdata in /bin.
func runInMachine(t *testing.T, name string) bool {
	if os.Getenv(inside().Env) != "" {
		return true
	}
	program := compile(t, name, "-static")
	insideFor(t.Name()).Run(t, func(binary, tree string, modules []string, image string) error {
		_, err := initramfs.Build(t.Context(), initramfs.Config{Binary: binary, Tree: tree, Modules: modules, Plain: true,
			Programs: []initramfs.Program{{Source: program, Path: "/bin/" + name}}}, image)
		return err
	})
	return false
}

// TestMachinePorts needs a machine, because many kernels for virtual machines lack ioperm and iopl.
func TestMachinePorts(t *testing.T) {
	if !runInMachine(t, "state") {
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
