package usock

import (
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func datagramPair(t *testing.T) [2]int {
	t.Helper()
	ends, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
	testkit.Must(t, err)
	t.Cleanup(func() { CloseAll(ends[:]) })
	return ends
}

// TestSenderNames: an abstract name is a string of bytes, which may be zero and may fill sun_path.
func TestSenderNames(t *testing.T) {
	unique := t.TempDir()
	unique = unique[max(0, len(unique)-40):]
	for _, name := range []string{"", "@a\x00" + unique, "@\x00" + unique,
		"@" + unique + strings.Repeat("\x00", 107-len(unique))} {
		ends := datagramPair(t)
		if name != "" {
			testkit.Must(t, BindAbstract(ends[1], name))
		}
		testkit.Must(t, unix.Send(ends[1], []byte("data"), 0))
		m, _, err := Receive(ends[0], make([]byte, 9), 0)
		if err != nil || m.From != name || string(m.Data) != "data" {
			t.Errorf("got %q from %q, %v; want the sender %q", m.Data, m.From, err, name)
		}
	}
}

// TestPathIsNotAbstract: a relative path may begin with the character that marks abstract names.
func TestPathIsNotAbstract(t *testing.T) {
	if name := NameIn([]byte("@file\x00")); name != "./@file" {
		t.Errorf("got %q", name)
	}
}
