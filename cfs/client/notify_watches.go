package client

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// watches is the set of inodes in the mount that local processes watch with inotify(7) or fanotify(7).
type watches struct {
	inodes map[uint64]bool
	all    bool // the whole file system
}

// findWatches returns the watches on the mount with the given device number. It scans all descriptors of all
// processes, because the kernel does not report watches to a file system.
func findWatches(proc int, device uint64) watches {
	w := watches{inodes: map[uint64]bool{}}
	link := make([]byte, 32)
	pids, dir := readDirNames(proc, ".")
	_ = dir.Close()
	for _, pid := range pids {
		if pid[0] > '9' {
			continue
		}
		fds, dir := readDirNames(proc, pid+"/fd")
		for _, fd := range fds {
			n, _ := unix.Readlinkat(int(dir.Fd()), fd, link)
			if kind := string(link[:max(n, 0)]); kind != "anon_inode:inotify" && kind != "anon_inode:[fanotify]" {
				continue
			}
			if f := openAt(proc, pid+"/fdinfo/"+fd); f != nil {
				info, _ := io.ReadAll(f) // the process may exit meanwhile
				_ = f.Close()
				w.add(string(info), device)
			}
		}
		_ = dir.Close()
	}
	return w
}

// openAt opens a file for reading. It returns nil on error.
func openAt(dir int, path string) *os.File {
	fd, err := unix.Openat(dir, path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	return os.NewFile(uintptr(fd), path)
}

func readDirNames(at int, path string) ([]string, *os.File) {
	dir := openAt(at, path)
	names, _ := dir.Readdirnames(0) // fails if the process has exited
	return names, dir
}

// add parses the marks in the fdinfo of a notification group (proc_pid_fdinfo(5)).
func (w *watches) add(info string, device uint64) {
	const minorBits = 20 // in the kernel's internal dev_t
	sdev := fmt.Sprintf("sdev:%x", unix.Major(device)<<minorBits|unix.Minor(device))
	for line := range strings.Lines(info) {
		fields := strings.Fields(line)
		if !slices.Contains(fields, sdev) {
			continue
		}
		w.all = w.all || len(fields) > 1 && fields[1] == sdev
		text, _ := strings.CutPrefix(fields[len(fields)-1], "f_handle:")
		if b, err := hex.DecodeString(text); err == nil && len(b) >= 8 { // see openByNodeID
			w.inodes[uint64(binary.NativeEndian.Uint32(b))<<32|uint64(binary.NativeEndian.Uint32(b[4:]))] = true
		}
	}
}
