package gate

import (
	"bytes"
	"encoding/binary"
	"os"
	"strconv"

	"golang.org/x/sys/unix"

	"ssi/internal/call"
)

// The clusterwide /proc is served from user space, and statfs(2) says so: the kernel lets no server choose the type.
// Programs that need a proc(5) at /proc ask for that type first, as systemd-tmpfiles(8) does, and would do nothing. So
// they are told that of proc(5).

// maxLooks is how many calls at a time are looked at without asking whose they are: the memory or
// the root of a hostile caller can make that wait for as long as it lives.
const maxLooks = 128

// aboutPath tells whether a call names a file and no process: the gate answers it itself.
func aboutPath(row *call.Call) bool {
	return row.Class == call.Path || row.Class == call.Open || row.Class == call.Directory
}

// look ends a call about a path. All but those about the clusterwide /proc and /dev/shm are the kernel's.
func (c *caught) look(row *call.Call, again bool) {
	select {
	case c.g.looks <- struct{}{}:
		defer func() { <-c.g.looks }()
	default: // from now on by the limit of each user
		who, err := c.g.ids.once(c.n.TID)
		if err != nil || !c.g.enter(who.UID, again) {
			c.goOn()
			return
		}
		defer c.g.users.Give(who.UID)
	}
	f := newFrame(row, &c.n)
	task := "/proc/" + strconv.FormatUint(uint64(c.n.TID), 10)
	m := &taskMemory{tid: int(c.n.TID), proc: task, valid: c.valid}
	if row.Class == call.Directory {
		c.directory(f, m)
	} else {
		c.fileSystem(f, m)
	}
}

// fileSystem ends a statfs(2) or fstatfs(2).
func (c *caught) fileSystem(f *frame, m *taskMemory) {
	var fs unix.Statfs_t
	switch {
	case statProc(f, m, &fs):
		fs.Type = unix.PROC_SUPER_MAGIC
	case c.statShm(f, m, &fs):
		fs.Type = unix.TMPFS_MAGIC
	default:
		c.goOn()
		return
	}
	out, err := f.encodeStatfs(&fs)
	if err != nil || c.valid() != nil {
		c.goOn()
		return
	}
	f.outSize = len(out)
	c.conclude(f, m, &call.Outcome{Reply: call.Reply{Out: out}})
}

// encodeStatfs returns the structure of the caller's architecture, as fs/statfs.c does.
func (f *frame) encodeStatfs(fs *unix.Statfs_t) (out []byte, _ error) {
	order, wide := binary.LittleEndian, f.row.Mem[0].Size == call.Statfs64Size
	switch {
	case !f.compat:
		return binary.Append(nil, order, fs)
	case wide && f.args[1] != call.Statfs64Size:
		return nil, unix.EINVAL
	case !wide && (fs.Blocks|fs.Files)>>32 != 0:
		return nil, unix.EOVERFLOW
	}
	out = order.AppendUint32(order.AppendUint32(nil, uint32(fs.Type)), uint32(fs.Bsize))
	for _, count := range []uint64{fs.Blocks, fs.Bfree, fs.Bavail, fs.Files, fs.Ffree} {
		if wide {
			out = order.AppendUint64(out, count)
		} else {
			out = order.AppendUint32(out, uint32(count))
		}
	}
	return binary.Append(out, order,
		[9]int32{fs.Fsid.Val[0], fs.Fsid.Val[1], int32(fs.Namelen), int32(fs.Frsize), int32(fs.Flags)})
}

// statProc executes a statfs(2) or fstatfs(2) if it is about the cluster-wide /proc, and reports whether it has.
func statProc(f *frame, m *taskMemory, fs *unix.Statfs_t) bool {
	proc := m.proc + "/root/proc"
	if f.row.Class == call.Open && !sameDevice(m.proc+"/fd/"+strconv.Itoa(int(int32(f.args[0]))), proc) ||
		f.row.Class == call.Path && !namesProc(m, f.args[0]) {
		return false
	}
	return unix.Statfs(proc, fs) == nil && fs.Type == unix.FUSE_SUPER_MAGIC
}

// sameDevice reports whether two paths lead to one file system. No server is asked.
func sameDevice(a, b string) bool {
	var x, y unix.Statx_t
	return unix.Statx(unix.AT_FDCWD, a, unix.AT_STATX_DONT_SYNC, 0, &x) == nil &&
		unix.Statx(unix.AT_FDCWD, b, unix.AT_STATX_DONT_SYNC, 0, &y) == nil &&
		x.Dev_major == y.Dev_major && x.Dev_minor == y.Dev_minor
}

// namesProc tells whether the path at addr is /proc, perhaps with slashes behind.
func namesProc(m memory, addr uint64) bool {
	const path, most = "/proc", 16
	var b [len(path) + 1]byte
	if m.read(addr, b[:]) != 0 || string(b[:len(path)]) != path {
		return false
	}
	last := b[len(path):]
	for at := addr + uint64(len(b)); last[0] == '/' && at < addr+most; at++ {
		if m.read(at, last) != 0 {
			return false
		}
	}
	return last[0] == 0
}

// selinuxPaths is where in a page libselinux has the two paths that it asks statfs(2) for at the start of each program
// that it is linked to, as ls(1), cp(1) and sudo(8): none of these shall wait for a daemon. In another library, as
// after an upgrade, they are paths like others.
func selinuxPaths() []uint32 {
	const now, before = "/sys/fs/selinux", "/selinux"
	for _, dir := range []string{"/lib/x86_64-linux-gnu", "/lib64", "/usr/lib"} {
		b, err := os.ReadFile(dir + "/libselinux.so.1")
		first := bytes.Index(b, []byte("\x00"+now+"\x00")) + 1
		if err != nil || first == 0 {
			continue
		}
		second := bytes.Index(b, []byte("\x00"+before+"\x00")) + 1
		if second == 0 { // the linker has it as the end of the other
			second = first + len(now) - len(before)
		}
		return []uint32{uint32(first % pageSize), uint32(second % pageSize)}
	}
	return nil
}
