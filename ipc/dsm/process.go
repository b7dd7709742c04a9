package dsm

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
)

// identity tells a file from all others. Device and inode do not: segments of System V have their identifiers for
// inodes, in each namespace, and are on the device of memfd_create(2).
type identity struct {
	sys.FileID
	born unix.StatxTimestamp
}

func identify(link string) (identity, error) {
	var st unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, link, 0, unix.STATX_INO|unix.STATX_BTIME, &st)
	return identity{sys.FileID{Device: unix.Mkdev(st.Dev_major, st.Dev_minor), Inode: st.Ino}, st.Btime}, err
}

// FileOf is the link of /proc to the file of a mapping.
func FileOf(pid int, m sys.Mapping) string {
	return fmt.Sprintf("/proc/%d/map_files/%x-%x", pid, m.Start, m.End)
}

// is reports whether a mapping of a process is of this object.
func (o *Object) is(pid int, m sys.Mapping) bool {
	if m.File != o.own.FileID {
		return m.File == o.seen
	}
	its, err := identify(FileOf(pid, m))
	return err == nil && its == o.own
}

// In is the mappings of the object in a process, registered or not.
func (o *Object) In(pid int) (found []sys.Mapping) {
	for m := range sys.Mappings(pid, 0) {
		if o.is(pid, m) {
			found = append(found, m)
		}
	}
	if found == nil {
		return nil
	}
	if differs, err := sys.Compare(os.Getpid(), pid, sys.KcmpVM, 0, 0); differs == 0 && err == nil {
		return nil // a deputy of this process
	}
	return found
}

// Users is In for all other processes of this node that have any.
func (o *Object) Users() map[int][]sys.Mapping {
	users := map[int][]sys.Mapping{}
	for _, pid := range proc.Others() {
		if found := o.In(pid); found != nil {
			users[pid] = found
		}
	}
	return users
}

// area is a mapping with its VmFlags of proc_pid_smaps(5).
type area struct {
	sys.Mapping
	flags []string
}

func (a area) has(flag string) bool { return slices.Contains(a.flags, flag) }

// unregisteredIn is the mappings of the object in a process that lack a userfaultfd.
func (o *Object) unregisteredIn(pid int) (areas []area) {
	found := o.In(pid)
	if found == nil {
		return nil
	}
	smaps, _ := proc.File(pid, "smaps") // it has ended
	smaps = append([]byte{'\n'}, smaps...)
	for _, m := range found {
		_, rest, _ := bytes.Cut(smaps, fmt.Appendf(nil, "\n%08x-%08x ", m.Start, m.End))
		_, rest, _ = bytes.Cut(rest, []byte("\nVmFlags:"))
		flags, _, _ := bytes.Cut(rest, []byte{'\n'})
		if a := (area{m, strings.Fields(string(flags))}); !a.has("ui") {
			areas = append(areas, a)
		}
	}
	return areas
}

// statusOf is the first numbers of some lines of proc_pid_status(5); 0 if the thread has ended.
func statusOf(tid int, names ...string) (numbers []int) {
	status, _ := proc.File(tid, "status")
	for _, name := range names {
		first, _, _ := strings.Cut(strings.TrimSpace(string(proc.Field(status, name))), "\t")
		n, _ := strconv.Atoi(first)
		numbers = append(numbers, n)
	}
	return numbers
}

func processOf(tid int) int { return statusOf(tid, "Tgid")[0] }

func tracerOf(tid int) int { return statusOf(tid, "TracerPid")[0] }

// stateOf returns the state letter of a thread, or 0 if there is no such thread.
func stateOf(tid int) byte {
	status, err := proc.File(tid, "status")
	if errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESRCH) {
		return 0
	}
	return append(bytes.TrimSpace(proc.Field(status, "State")), '?')[0]
}

// ActsForDaemon reports whether a thread belongs to a daemon of ssi, or is being controlled by one.
func ActsForDaemon(tid int) bool {
	ids := statusOf(tid, "Tgid", "TracerPid")
	return ids[0] == os.Getpid() || isOurs(tid) || ids[1] != 0 && isOurs(ids[1])
}

// isOurs reports whether a thread is of a role of ssi.
func isOurs(tid int) bool {
	line, _ := proc.File(tid, "cmdline") // it has ended
	return bytes.HasPrefix(line, []byte("ssi\x00")) && statusOf(tid, "Uid")[0] == 0
}
