package fuse

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestMakeNumbered(t *testing.T) {
	if os.Geteuid() != 0 {
		t.Skip("skipped: mounting needs root")
	}
	const base = 3000                                         // above the numbers of labs that run meanwhile
	for _, want := range []uint32{base, base + 2, base + 1} { // the last has both neighbours in use
		c, mount, err := MakeNumbered(want, "test", "test", 0, Terms{})
		testkit.Must(t, err)
		t.Cleanup(func() { testkit.Must(t, errors.Join(c.Close(), mount.Close())) })
		if got, err := Minor(mount); err != nil || got != want {
			t.Errorf("got minor %d, %v; want %d", got, err, want)
		}
	}
	if _, _, err := MakeNumbered(base, "test", "test", 0, Terms{}); !errors.Is(err, unix.EBUSY) {
		t.Errorf("a number in use: got %v, want EBUSY", err)
	}
}
