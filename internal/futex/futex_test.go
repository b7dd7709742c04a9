package futex

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestSharedWait(t *testing.T) {
	const rest = " 0x0 0x0 0x7ffc 0x4010"
	for text, want := range map[string]bool{
		"202 0x7f08 0x0 0xffffffff00000002 0x0" + rest: true,
		"202 0x7f08 0x109 0x2 0x0" + rest:              true,
		"219 0x7f08 0x109 0x2 0x0" + rest:              true,  // it was stopped
		"202 0x7f08 0x80 0x2 0x0" + rest:               false, // private
		"202 0x7f08 0x6 0x2 0x0" + rest:                false, // FUTEX_LOCK_PI
		"240 0x7f08 0x0 0x2 0x0" + rest:                true,  // i386
		"202 0x7f09 0x0 0x2 0x0" + rest:                false,
		"0 0x7f08 0x0 0x2 0x0" + rest:                  false,
		"-1 0x7ffc 0x4010":                             false,
		"running":                                      false,
	} {
		if at, value, is := sharedWait(proc.ParseSyscall([]byte(text))); is != want || is && (at != 0x7f08 || value != 2) {
			t.Errorf("%q: %#x, %d, %v", text, at, value, is)
		}
	}
}

func TestWake(t *testing.T) {
	f, err := os.Open("doc.go")
	testkit.Must(t, err)
	defer func() { _ = f.Close() }()
	pid, fd := os.Getpid(), int(f.Fd())
	file, err := FileOf(fd)
	testkit.Must(t, err)
	for name, c := range map[string]struct {
		Word
		want error
	}{
		"nobody waits":   {Word{pid, fd, file, 4}, nil},
		"beyond the end": {Word{pid, fd, file, 1 << 20}, nil},
		"not aligned":    {Word{pid, fd, file, 1}, unix.EINVAL},
		"closed":         {Word{pid, 1 << 20, file, 4}, unix.ENOENT},
		"another file":   {Word{pid, 0, file, 4}, unix.ESTALE},
	} {
		if err := c.Wake(); !errors.Is(err, c.want) {
			t.Errorf("%s: %v, want %v", name, err, c.want)
		}
	}
}

func TestHasThread(t *testing.T) {
	for _, c := range []struct {
		pid, id int
		want    bool
	}{
		{os.Getpid(), unix.Gettid(), true},
		{os.Getpid(), os.Getppid(), false},
		{0, os.Getpid(), false},
	} {
		if got := HasThread(c.pid, c.id); got != c.want {
			t.Errorf("HasThread(%d, %d) = %v", c.pid, c.id, got)
		}
	}
}

func TestOwner(t *testing.T) {
	for word, want := range map[uint32]int{7 | hasWaiters: 7, 7: 0, 7 | Abandoned: 0, 7 | ownerDied: 0} {
		if got := Owner(word); got != want {
			t.Errorf("Owner(%#x) = %d, want %d", word, got, want)
		}
	}
}
