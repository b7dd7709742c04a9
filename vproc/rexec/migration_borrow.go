package rexec

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/retry"
	"ssi/internal/sys"
	"ssi/vproc/image"
	"ssi/vproc/inject"
	"ssi/vproc/surrogate"
)

// Local relatives take the exit of a surrogate or placeholder for the exit of the process that it represents. Such a
// task is borrowed while it runs another program: to become a copy of the process, or to fork a placeholder. It then
// outlives a crash, and the next rexecd makes it a surrogate.

// userIDs are the arguments of setresuid(2).
type userIDs [3]uint32

// borrowed has the userIDs that each borrowed task gets as a surrogate.
func (it *intermediateTable) borrowed() proc.Notes {
	return proc.Notes{Dir: filepath.Join(it.c.RunDir, "borrowed")}
}

// borrow notes a task until it is a surrogate again, or the process itself.
func (it *intermediateTable) borrow(pid int32, ids userIDs) error {
	pidfd, err := unix.PidfdOpen(int(pid), 0)
	if err != nil {
		return err
	}
	defer func() { _ = unix.Close(pidfd) }()
	notes := it.borrowed()
	return cmp.Or(os.MkdirAll(notes.Dir, 0o700), notes.Put(pid, pidfd, fmt.Sprint(ids[0], ids[1], ids[2])))
}

// borrowedIDs returns the argument of borrow, and whether the task is borrowed.
func (it *intermediateTable) borrowedIDs(pid int32) (ids userIDs, ok bool) {
	pidfd, note := it.borrowed().Open(pid)
	_ = pidfd.Close() // if there is one
	_, err := fmt.Sscan(note, &ids[0], &ids[1], &ids[2])
	return ids, err == nil
}

// whileBorrowed calls f, which makes a surrogate execute another program and then its own.
func (it *intermediateTable) whileBorrowed(pid int32, f func() error) error {
	if _, already := it.borrowedIDs(pid); already {
		return f()
	}
	var ids userIDs
	status, _ := proc.File(int(pid), "status") // Sscan fails if it has exited
	if _, err := fmt.Sscan(string(proc.Field(status, "Uid")), &ids[0], &ids[1], &ids[2]); err != nil {
		return surrogate.ErrEnded
	}
	if err := it.borrow(pid, ids); err != nil {
		return err
	}
	defer it.borrowed().Drop(pid)
	return f()
}

// recoverBorrowed reverts the borrowed surrogates of this node's processes, and returns the other borrowed tasks. It
// kills the placeholders that were being forked.
func (it *intermediateTable) recoverBorrowed(restoring func(pid int32) bool) (others []int32) {
	_ = it.borrowed().Each(func(pid int32, pidfd *os.File, _ string) { // fails if nothing was ever borrowed
		if _ = pidfd.Close(); !it.isHome(pid) {
			others = append(others, pid)
			return
		}
		it.revert(pid)
		it.borrowed().Drop(pid)
	})
	pids, _ := proc.Numbers("/proc")
	for _, pid := range pids {
		exe, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", pid))
		if filepath.Dir(exe) != it.programs.dir || surrogate.Is(pid) {
			continue
		}
		own, _ := proc.RelativesOf(int32(pid))
		if _, is := it.borrowedIDs(int32(pid)); !is && !restoring(int32(pid)) && !restoring(own.Parent) {
			_ = unix.Kill(pid, unix.SIGKILL)
		}
	}
	return others
}

// revert makes a task a surrogate if it is borrowed, or kills it if that fails.
func (it *intermediateTable) revert(pid int32) {
	for range retry.Until(it.ctx, time.Millisecond, time.Second) { // an injected call may still be blocked
		ids, is := it.borrowedIDs(pid)
		if _, exited := proc.Zombie(pid); !is || exited || sys.OnThread(func() error {
			p, err := image.Seize(it.ctx, int(pid), nil)
			if err != nil {
				return err
			}
			if err := it.revertFrozen(p, ids); err != nil {
				it.log.Warn("cannot restore a surrogate; local relatives will see the process as killed",
					"op", "migrate", "pid", pid, "err", err)
				p.Kill()
			}
			return nil
		}) == nil {
			return
		}
	}
}

// revertFrozen executes the program even in a surrogate, which may be about to execute another one.
func (it *intermediateTable) revertFrozen(p *inject.Process, ids userIDs) error {
	var b inject.Batch
	if !it.isHome(int32(p.PID)) {
		shedPlaceholder(&b, false)
	}
	if !surrogate.Is(p.PID) {
		b.Call("setresuid", unix.SYS_SETRESUID, ids[0], ids[1], ids[2])
	}
	program, err := it.programs.installSurrogate(p.PID)
	if err = errors.Join(err, p.Park(false), p.Main().Run(&b)); err != nil {
		return err
	}
	if err := p.Exec(program, []string{surrogate.Name}, nil); err != nil {
		return err
	}
	return p.Detach()
}

// shedPlaceholder adds the calls that remove the placeholders' control channel and root's groups, to which users must
// not gain access. Unless it is known to be root, a task that may not change its groups already has its user's.
func shedPlaceholder(b *inject.Batch, root bool) {
	what := "" // the calls may fail
	if root {
		what = "drop root's groups"
	}
	b.Call("close", unix.SYS_CLOSE_RANGE, 0, ^uint32(0), 0)
	b.Call("munmap", unix.SYS_MUNMAP, sys.ArenaAddr, sys.ArenaSize)
	b.Call(what, unix.SYS_SETGROUPS, 0, 0)
	b.Call(what, unix.SYS_SETRESGID, overflowID, overflowID, overflowID)
}
