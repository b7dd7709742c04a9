package image

import (
	"bytes"
	"os"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/inspect"
	"ssi/internal/proc"
	"ssi/internal/sys"
)

// Survey has the part of a snapshot that can be read while the process still runs. Take uses only what it can prove to
// be unchanged, and reads the rest again.
type Survey struct {
	host      *Host
	inspector *inspect.Inspector // may be nil
	own       confinement
	mounts    *mountTable // nil if it could not be read
}

// Survey begins a snapshot of a process. The caller must close the result. If inspector is nil, Take uses proc(5)
// alone, and takes time in proportion to the process's memory and to the descriptors of all other processes.
func (h *Host) Survey(pid int, inspector *inspect.Inspector) *Survey {
	mounts, _ := h.readMounts(pid) // Take reports the error
	return &Survey{host: h, inspector: inspector, own: ownConfinement(), mounts: mounts}
}

// Close may be called on nil, and more than once.
func (v *Survey) Close() {
	if v != nil && v.mounts != nil {
		_, v.mounts = v.mounts.file.Close(), nil
	}
}

// mountTable is what a snapshot needs of proc_pid_mountinfo(5).
type mountTable struct {
	file *os.File // reports changes of the table; it keeps the mount namespace alive
	*mountFacts
}

// mountFacts is the constant result of parsing a mount table.
type mountFacts struct {
	text     []byte
	roots    []string // the IDs of the mounts on /
	cfs      map[uint64]bool
	ownLocks map[uint64]bool
}

func (h *Host) readMounts(pid int) (*mountTable, error) {
	// os.Open would add the file to the runtime's poller, which would consume the report of a change.
	path := pathOf(pid, "mountinfo")
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	t := &mountTable{file: os.NewFile(uintptr(fd), path)}
	buffer, done := h.buffer()
	defer done()
	text := bytes.NewBuffer(buffer[:0])
	if _, err := text.ReadFrom(t.file); err != nil {
		_ = t.file.Close()
		return nil, err
	}
	if t.mountFacts = h.lastMounts.Load(); t.mountFacts == nil || !bytes.Equal(t.text, text.Bytes()) {
		t.mountFacts = parseMounts(bytes.Clone(text.Bytes()))
		h.lastMounts.Store(t.mountFacts)
	}
	return t, nil
}

func parseMounts(text []byte) *mountFacts {
	t, all := &mountFacts{text: text}, proc.Mounts(string(text))
	for _, m := range all {
		if m.Dir == "/" {
			t.roots = append(t.roots, m.ID)
		}
	}
	t.cfs, t.ownLocks = devicesOf(all, isCFS), devicesOf(all, managesLocks)
	return t
}

// current reports whether t is the table of a frozen process. It can be called once. The ID of a mount is unique among
// all namespaces, so the process's root shows that it has not changed its namespace. For the report of changes, see
// mounts_poll in fs/proc_namespace.c.
func (t *mountTable) current(pid int) bool {
	var root unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, pathOf(pid, "root"), unix.AT_STATX_DONT_SYNC, unix.STATX_MNT_ID, &root) == nil &&
		slices.Contains(t.roots, strconv.FormatUint(root.Mnt_id, 10)) &&
		sys.Events(int(t.file.Fd()), unix.POLLIN|unix.POLLPRI) == unix.POLLIN
}

// findCFS finds the file systems that need special treatment, and closes the survey.
func (s *Snapshot) findCFS() (err error) {
	v := s.survey
	defer v.Close()
	if v.mounts == nil || !v.mounts.current(s.p.Task()) {
		v.Close()
		if v.mounts, err = v.host.readMounts(s.p.Task()); err != nil {
			return err
		}
	}
	s.cfs, s.ownLocks = v.mounts.cfs, v.mounts.ownLocks
	return nil
}
