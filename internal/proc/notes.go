package proc

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

// Notes are about processes and for who starts anew: in a directory of /run, until they are dropped. Each is a
// symbolic link, which is there as a whole or not at all. Its name is the PID; it leads to a text, if there is one,
// and the inode of the pidfd, which no other process has had (Linux 6.9). The zero Notes keeps nothing.
type Notes struct{ Dir string }

// Put notes a process.
func (n Notes) Put(pid int32, pidfd int, text string) error {
	life, err := sys.Inode(pidfd)
	if err != nil || n.Dir == "" {
		return err
	}
	note := strings.TrimSpace(text + " " + strconv.FormatUint(life, 10))
	if err := os.Symlink(note, n.path(pid)); !errors.Is(err, unix.EEXIST) {
		return err
	}
	n.Drop(pid) // an earlier note, or that of a process whose end was not reported
	return os.Symlink(note, n.path(pid))
}

// Drop forgets a process.
func (n Notes) Drop(pid int32) {
	if n.Dir != "" {
		_ = unix.Unlink(n.path(pid))
	}
}

// Text returns the text of a note, even if its process no longer exists.
func (n Notes) Text(pid int32) string {
	note, _ := os.Readlink(n.path(pid))
	return note[:max(strings.LastIndexByte(note, ' '), 0)]
}

// Move moves a note to another directory, which it creates if necessary.
func (n Notes) Move(pid int32, to Notes) error {
	if err := os.MkdirAll(to.Dir, 0o700); err != nil {
		return err
	}
	return os.Rename(n.path(pid), to.path(pid))
}

func (n Notes) path(pid int32) string { return filepath.Join(n.Dir, strconv.Itoa(int(pid))) }

// Each calls f with every process that still lives, and drops the others. The pidfd is f's.
func (n Notes) Each(f func(pid int32, pidfd *os.File, text string)) error {
	pids, err := Numbers(n.Dir)
	for _, pid := range pids {
		if pidfd, text := n.Open(int32(pid)); pidfd != nil {
			f(int32(pid), pidfd, text)
		} else {
			n.Drop(int32(pid))
		}
	}
	return err
}

// Open returns a pidfd and the text of a noted process, or nil if that process no longer exists.
func (n Notes) Open(pid int32) (pidfd *os.File, text string) {
	note, _ := os.Readlink(n.path(pid))
	end := strings.LastIndexByte(note, ' ') + 1
	fd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return nil, ""
	}
	if life, err := sys.Inode(fd); err != nil || strconv.FormatUint(life, 10) != note[end:] {
		_ = unix.Close(fd)
		return nil, ""
	}
	return os.NewFile(uintptr(fd), "pidfd"), strings.TrimSpace(note[:end])
}
