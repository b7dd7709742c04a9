package kmod

import (
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// watch tells when a disk is closed by who may have written to it. The kernel has no event for a new label or UUID;
// udev learns of them in this way, too (OPTIONS+="watch").
type watch struct {
	fd   int
	file *os.File
}

func newWatch() (*watch, error) {
	fd, err := unix.InotifyInit1(unix.IN_CLOEXEC | unix.IN_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("inotify_init1", err)
	}
	return &watch{fd, os.NewFile(uintptr(fd), "inotify")}, nil
}

// add watches a disk until it is removed. All of /dev would tell of each close of /dev/null.
func (w *watch) add(dev string, d Disk) {
	if w != nil {
		_, _ = unix.InotifyAddWatch(w.fd, filepath.Join(dev, d.Name), unix.IN_CLOSE_WRITE) // else it has gone
	}
}

// run tells until the file is closed.
func (w *watch) run(written chan<- struct{}) {
	for b := make([]byte, 4096); ; {
		if _, err := w.file.Read(b); err != nil {
			return
		}
		select {
		case written <- struct{}{}:
		default: // it will be looked at anyway
		}
	}
}
