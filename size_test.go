package main_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

// One reachable call of reflect's MethodByName with a variable name makes the linker keep every exported method, which
// adds 3.5 MB to the binary and 1 MB to each initramfs.
func TestLinkerDropsUnusedMethods(t *testing.T) {
	testkit.Long(t, "it links ssi")
	cmd := exec.Command("go", "build", "-ldflags=-s -w -dumpdep", "-o", os.DevNull, ".")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	out, err := cmd.CombinedOutput()
	if err != nil || !strings.Contains(string(out), "main.main") {
		t.Fatalf("%v: %.2000s", err, out)
	}
	for line := range strings.Lines(string(out)) {
		if strings.Contains(line, "<ReflectMethod>") {
			t.Fatalf("the first function that looks up methods by reflection: %s", line)
		}
	}
}
