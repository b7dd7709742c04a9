package locktab

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"time"

	"ssi/internal/api"
	"ssi/internal/proc"
	"ssi/internal/retry"
)

// checkInterval is how often Run reads the kernel's locks. It asks other nodes only while this one has a directory or
// special file of a shared file system locked.
const checkInterval = 5 * time.Second

// Status warns if this node and another one held conflicting locks on a directory or special file at the last check.
func (t *Table) Status() api.PartInfo { return *t.warning.Load() }

// Run keeps Status up to date until ctx ends. It always returns nil.
func (t *Table) Run(ctx context.Context) error {
	for range retry.Until(ctx, checkInterval, checkInterval) {
		now, err := t.check(ctx)
		if err != nil { // the last result stands
			t.c.Log.Debug("cannot compare node-local locks", "op", "locks", "err", err)
		} else if last := t.warning.Swap(&now); now.Wrong != "" && now != *last {
			t.c.Log.Warn("a file is locked on two nodes", "op", "locks", "cause", now.Wrong, "todo", now.Todo)
		}
	}
	return nil
}

func (t *Table) check(ctx context.Context) (api.PartInfo, error) {
	own, err := t.nodeLocal()
	if len(own) == 0 {
		return api.PartInfo{}, err
	}
	others, err := t.askOthers(ctx, true)
	for _, n := range slices.Sorted(maps.Keys(others)) {
		for _, theirs := range others[n] {
			if i := slices.IndexFunc(own, func(l api.FileLock) bool { return conflict(l, theirs) }); i >= 0 {
				return api.PartInfo{
					Wrong: fmt.Sprintf("%s is locked by process %d here and by process %d on node %d", nameOf(own[i]),
						own[i].PID, theirs.PID, n),
					Todo: "lock a regular file: locks on directories, FIFOs and devices are node-local"}, nil
			}
		}
	}
	return api.PartInfo{}, err
}

// nameOf names a locked file by a descriptor of the process that locked it, without accessing the file system.
func nameOf(l api.FileLock) string {
	fds, _ := proc.Numbers(fmt.Sprintf("/proc/%d/fd", l.PID)) // the lock may have outlived the process
	for _, fd := range fds {
		info, _ := proc.File(int(l.PID), "fdinfo/"+strconv.Itoa(fd))
		if proc.Field(info, "lock") == nil || string(proc.Field(info, "ino")) != strconv.FormatUint(l.Inode, 10) {
			continue
		}
		if name, err := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", l.PID, fd)); err == nil {
			return fmt.Sprintf("%.200q", name)
		}
	}
	return fmt.Sprintf("inode %d of %s", l.Inode, l.Mount)
}
