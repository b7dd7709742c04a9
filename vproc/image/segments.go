package image

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/id"
	"ssi/internal/retry"
)

// A System V segment of the source moves with a job that has it attached. The target's iod copies it while the job is
// frozen, and takes it over just before the first process that has it attached runs (decision 0112).

// leavingSegment and the identifier are the Inode.Object of such a segment.
const leavingSegment = "segment "

// leavesWithJob reports whether shared memory of the source is a segment, and if so renames it.
func leavesWithJob(held *api.HeldMemory) bool {
	identifier, is := strings.CutPrefix(held.Name, api.SegmentPrefix)
	if is {
		held.Name = leavingSegment + identifier
	}
	return is
}

// TakesSegments reports whether System V segments move with the process.
func (p *Process) TakesSegments() bool {
	return slices.ContainsFunc(p.Inodes, func(in *Inode) bool { return strings.HasPrefix(in.Object, leavingSegment) })
}

// fetchSegment copies the object of an Inode to this node if it is such a segment, and makes the Inode name the copy.
func (r *Restorer) fetchSegment(in *Inode) error {
	number, is := strings.CutPrefix(in.Object, leavingSegment)
	if !is || r.move == nil || r.Provisional && !r.DryRun {
		return nil
	}
	identifier, err := strconv.ParseInt(number, 10, 32)
	if err != nil {
		return err
	}
	f := api.FetchSysV{From: id.Node(in.Home), Kind: "shm", ID: int32(identifier), DryRun: r.DryRun,
		Job: r.Members, PID: int32(r.PID())}
	var reply api.FetchSysV
	if err := api.Repeat(r.ctx, func() error { return callIOD(r.ctx, api.MethodFetchSysV, f, &reply) }); err != nil {
		return fmt.Errorf("it cannot move with the job: %w", err)
	}
	in.Home, in.Object = uint32(reply.Node), api.SegmentPrefix+number
	return nil
}

// CommitSegments must be called after the commit of a migration, before the process runs. It waits for iod if
// segments have moved with the process, and fails only if ctx ends.
func CommitSegments(ctx context.Context, pid int) error {
	if errors.Is(unix.Access(fmt.Sprint(api.SysVArriving, pid), unix.F_OK), unix.ENOENT) {
		return nil
	}
	for range retry.Until(ctx, time.Millisecond, 200*time.Millisecond) {
		if callIOD(ctx, api.MethodCommitSegments, api.FetchSysV{PID: int32(pid)}, nil) == nil {
			return nil
		}
	}
	return context.Cause(ctx)
}
