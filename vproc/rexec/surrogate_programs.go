package rexec

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/sys"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// programStore installs sys.Idle in the mount namespaces of user processes, so that they can execute it.
type programStore struct {
	dir string
	mu  sync.Mutex // serializes install
}

// installSurrogate installs the surrogate program and returns its path. Users cannot read the file, and therefore
// cannot read a surrogate's memory.
func (ps *programStore) installSurrogate(pid int) (string, error) {
	path := filepath.Join(ps.dir, surrogate.Name)
	if unix.Access(fmt.Sprintf("/proc/%d/root%s", pid, path), unix.F_OK) == nil {
		return path, nil
	}
	return path, ps.install(pid, path, 0o711)
}

// installIdle installs a setuid root copy of sys.Idle, because a surrogate needs root to create threads with given
// IDs. Only that program, which waits forever, and the calls of package inject run with these privileges.
func (ps *programStore) installIdle(pid int) (path string, remove func(), err error) {
	theirs, err := proc.PrivilegesOf(pid)
	if err != nil {
		return "", nil, err
	}
	if ours := sys.PermittedCaps(); theirs.Bounding&ours != ours ||
		theirs.NoNewPrivs && theirs.Permitted&ours != ours {
		return "", nil, errors.New("it cannot return: before it left, it permanently dropped the required privileges")
	}
	path = filepath.Join(ps.dir, rand.Text())
	if err := ps.install(pid, path, unix.S_ISUID|0o711); err != nil {
		return "", nil, err
	}
	dir, err := os.Open(fmt.Sprintf("/proc/%d/root%s", pid, filepath.Dir(path)))
	return path, func() { _, _ = unix.Unlinkat(int(dir.Fd()), filepath.Base(path), 0), dir.Close() }, err
}

// install creates the program file unless it exists. /run is mounted nosuid and noexec, so the directory is a separate
// file system. It stays mounted, and only root can list it.
func (ps *programStore) install(pid int, path string, mode uint32) error {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	dir := filepath.Dir(path)
	err := sys.InMounts(pid, func() error {
		if unix.Access(path, unix.F_OK) == nil {
			return nil
		}
		if _, err := os.Stat(filepath.Join(dir, "mounted")); err != nil {
			if err := os.MkdirAll(dir, 0o711); err != nil {
				return err
			}
			if err := unix.Mount("ssi-idle", dir, "tmpfs", unix.MS_NODEV, "mode=711,size=8m"); err != nil {
				return err
			}
			if err := os.Mkdir(filepath.Join(dir, "mounted"), 0o700); err != nil {
				return err
			}
		}
		fresh := filepath.Join(dir, "mounted", "new")
		return cmp.Or(os.WriteFile(fresh, sys.Idle(), 0o700), unix.Chmod(fresh, mode), os.Rename(fresh, path))
	})
	if err != nil {
		return fmt.Errorf("install the surrogate program: %w", err)
	}
	return nil
}

// becomeRoot makes a frozen surrogate execute the program from installIdle, and gives it any missing standard streams.
// After an error the process must be killed.
func becomeRoot(p *inject.Process, idle, name string, streams []*os.File) error {
	if err := limitStack(p); err != nil {
		return err
	}
	if err := p.Exec(idle, []string{name}, nil); err != nil {
		return err
	}
	if err := p.Reopen(); err != nil {
		return err
	}
	want, err1 := os.Stat(fmt.Sprintf("/proc/%d/root%s", p.PID, idle))
	is, err2 := os.Stat(fmt.Sprintf("/proc/%d/exe", p.PID))
	if errors.Join(err1, err2) != nil || !os.SameFile(want, is) { // the user could have changed the path in its memory
		return errors.New("its surrogate executed an unexpected program")
	}
	return p.Give(streams)
}

// limitStack gives the next execve(2) the usual address space layout, as it does for a set-user-ID program. Under
// `ulimit -s unlimited` the kernel could not choose the old addresses of an io_uring. The restore resets the limit.
func limitStack(p *inject.Process) error {
	const usual = 8 << 20 // _STK_LIM
	limits, err := proc.LimitsOf(p.PID)
	if err != nil || limits[unix.RLIMIT_STACK].Cur <= usual {
		return err
	}
	var b inject.Batch
	b.Call("limit its stack", unix.SYS_PRLIMIT64, 0, unix.RLIMIT_STACK,
		b.Words(uint64(usual), limits[unix.RLIMIT_STACK].Max), 0)
	return p.Main().Run(&b)
}
