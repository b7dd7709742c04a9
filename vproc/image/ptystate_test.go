package image

import (
	"bytes"
	"crypto/rand"
	"errors"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// TestFullOutputQueue: describing a terminal loses nothing, however its writer has packed the kernel's buffers.
func TestFullOutputQueue(t *testing.T) {
	testkit.NeedRoot(t, "it opens /dev/pts/ptmx")
	root, err := unix.Open("/", unix.O_PATH|unix.O_CLOEXEC, 0)
	testkit.Must(t, err)
	defer unix.Close(root)
	for _, size := range []int{1, 80, 256, 257, 1024, 1792, 2048, 1 << 16} {
		master, err := openMaster(root)
		testkit.Must(t, err)
		defer unix.Close(master)
		slave, err := sys.OpenPtySlave(master, unix.O_RDWR|unix.O_NONBLOCK)
		testkit.Must(t, err)
		defer unix.Close(slave)
		testkit.Must(t, unix.IoctlSetTermios(slave, unix.TCSETS, &unix.Termios{Cflag: unix.CS8 | unix.CREAD}))

		var written []byte
		fill := func() {
			for b := make([]byte, size); ; {
				rand.Read(b)
				n, err := unix.Write(slave, b)
				if errors.Is(err, unix.EAGAIN) {
					return
				}
				testkit.Must(t, err)
				written = append(written, b[:n]...)
			}
		}
		fill()
		testkit.Eventually(t, "the line discipline is full", func() bool {
			n, _ := unix.IoctlGetInt(master, unix.TIOCINQ)
			return n == lineBuffer-1
		})
		fill()
		for range 3 {
			var p Pty
			if err := p.takeState(master, slave); err != nil || !bytes.Equal(p.Output, written) || p.OutputStopped {
				t.Fatalf("writes of %d bytes: got %d of %d, stopped %v: %v", size, len(p.Output), len(written),
					p.OutputStopped, err)
			}
		}
	}
}
