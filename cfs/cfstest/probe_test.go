package cfstest_test

import (
	"testing"

	"ssi/cfs/client"
	"ssi/internal/testkit"
)

// The probe of `ssi doctor` finds the kernel symbols that a client needs.
func TestProbeStacks(t *testing.T) {
	testkit.NeedRoot(t, "it mounts")
	testkit.Must(t, client.ProbeStacks(t.Context()))
}
