package procfs

import (
	"bytes"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/keeper"
	"ssi/internal/sys"
	"ssi/vproc/usage"
)

// readBuffer is the size of the buffer for a file of a process.
const readBuffer = 16 << 10

// readProcesses reads local processes as an unrelated user sees them. It omits those that have exited. dir is the
// plain proc(5).
func readProcesses(dir *os.File, pids ...id.PID) map[id.PID]*Process {
	all := map[id.PID]*Process{}
	if len(pids) == 0 {
		return all
	}
	more, buf := usage.AllUncounted(), make([]byte, readBuffer)
	_ = sys.As(sys.Credentials{UID: stranger, GID: stranger}, func() error { // then the result is empty
		for _, pid := range pids {
			if stat, err := readStat(dir, pid, more, buf); err == nil {
				all[pid] = readRest(dir, pid, stat, buf)
			}
		}
		return nil
	})
	return all
}

// readStat returns the stat of a process, with the usage in more that the kernel has not counted. It may be in buf.
func readStat(dir *os.File, pid id.PID, more map[int]usage.Account, buf []byte) ([]byte, error) {
	stat, err := sys.ReadProcess(int(dir.Fd()), int(pid), "stat", buf)
	if uncounted, has := more[int(pid)]; has && err == nil {
		stat = withUsage(stat, uncounted)
	}
	return stat, err
}

// readRest completes what readStat has read. It returns nil for a daemon of ssi, and if the process has exited.
func readRest(dir *os.File, pid id.PID, stat, buf []byte) *Process {
	now := &Process{Pid: int32(pid), Stat: bytes.Clone(stat)}
	var st unix.Stat_t
	if err := unix.Fstatat(int(dir.Fd()), pidName(pid), &st, 0); err != nil {
		return nil
	}
	now.Uid, now.Gid = st.Uid, st.Gid
	for _, f := range []struct {
		name string
		to   *[]byte
	}{{"status", &now.Status}, {"statm", &now.Statm}, {"cmdline", &now.Cmdline}} {
		b, err := sys.ReadProcess(int(dir.Fd()), int(pid), f.name, buf)
		if err != nil {
			return nil
		}
		if f.to == &now.Cmdline && len(b) > maxCmdline {
			now.Long, b = true, b[:maxCmdline]
		}
		*f.to = bytes.Clone(b)
	}
	if keeper.IsRole(now.Uid, now.Cmdline) {
		return nil
	}
	return now
}
