package special

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"path"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func TestParseUse(t *testing.T) {
	const wide, narrow = "0x7ffc00000000 0x7f0000000000", "0xffd00000 0xf7f00000"
	for _, c := range []struct {
		what     string
		fifo     bool
		nr, flag int
		stack    string
		arg      int // -2: it is no use
	}{
		{"connect", false, unix.SYS_CONNECT, 0, wide, 7},
		{"sendmmsg", false, unix.SYS_SENDMMSG, 0, wide, 7},
		{"io_uring", false, unix.SYS_IO_URING_ENTER, 0, wide, -1},
		{"stat of a socket", false, unix.SYS_STATX, 0, wide, -2},
		{"open of a socket", false, unix.SYS_OPENAT, 0, wide, -2},
		{"open", true, unix.SYS_OPENAT, unix.O_WRONLY, wide, unix.O_WRONLY},
		{"O_PATH", true, unix.SYS_OPENAT, unix.O_PATH, wide, -2},
		{"no access mode", true, unix.SYS_OPENAT, unix.O_ACCMODE, wide, -2},
		{"an open of the role", true, unix.SYS_OPENAT, unseen, wide, -2},
		{"connect to a fifo", true, unix.SYS_CONNECT, 0, wide, -2},
		{"no call", true, unix.SYS_OPENAT, 0, "", -2},
		{"connect of 32 bits", false, connect32, 0, narrow, 7},
		{"openat of 32 bits", true, openat32, unix.O_RDWR, narrow, unix.O_RDWR},
		{"fstat of 64 bits", true, open32, 0, wide, -2},
	} {
		if c.stack == narrow && runtime.GOARCH != "amd64" {
			continue
		}
		u := Use{Fifo: c.fifo, Call: fmt.Sprintf("%d 0x7 0x0 %#x 0x0 0x0 0x0 %s", c.nr, c.flag, c.stack)}
		if uses := u.Parse(); uses != (c.arg != -2) || uses && u.Arg != c.arg {
			t.Errorf("%s: %v with %d, want %d", c.what, uses, u.Arg, c.arg)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add("\x0chandle", 0)
	f.Add("", MaxDepth+1)
	f.Add("\x01:", -1)
	f.Fuzz(func(t *testing.T, handle string, depth int) {
		name := fmt.Sprintf("%s:%d", path.Base(string(FileOf("/", handle))), depth)
		h, d, ok := Parse(name)
		if ok != (depth >= 0 && depth <= MaxDepth) || ok && (h != handle || d != depth) {
			t.Errorf("%s: %q, %d, %v", name, h, d, ok)
		}
		Parse(handle)
	})
}

// Without a role iod a call goes on, and one that is killed does not wait for a role that says nothing.
func TestHook(t *testing.T) {
	h := NewHook(slog.New(slog.DiscardHandler))
	h.socket = filepath.Join(t.TempDir(), "iod")
	if e := h.Tell(t.Context(), Use{}, nil); e != 0 {
		t.Errorf("without a role: %v", e)
	}
	l, err := new(net.ListenConfig).Listen(t.Context(), "unix", h.socket)
	testkit.Must(t, err)
	defer func() { _ = l.Close() }()
	ctx, kill := context.WithCancel(t.Context())
	told := make(chan unix.Errno)
	go func() { told <- h.Tell(ctx, Use{}, nil) }()
	silent, err := l.Accept()
	testkit.Must(t, err)
	defer func() { _ = silent.Close() }()
	kill()
	if e := testkit.Receive(t, "the answer", told); e != unix.EINTR {
		t.Errorf("killed: %v", e)
	}
}
