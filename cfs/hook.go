package cfs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"ssi/cfs/mounts"
	"ssi/internal/retry"
)

const (
	// HookRole is the subprocess that enters a CFS root and executes a program from nodeup.d or nodedown.d. If the
	// node daemon started the program directly, an unresponsive server would block all its threads.
	HookRole = "hook"
	hookPoll = 50 * time.Millisecond
)

// HookInRoot changes an unstarted command to run in the users' root, through HookRole. If it wrote underneath CFS,
// other nodes would miss or overwrite its changes. HookInRoot waits until users have that root. The caller closes
// cmd.ExtraFiles.
func (r *Root) HookInRoot(ctx context.Context, cmd *exec.Cmd) error {
	for Coming() {
		if err := retry.Pause(ctx, hookPoll); err != nil {
			return fmt.Errorf("the root is not served by CFS yet: %w", err)
		}
	}
	users, err := r.users.OpenProc(ctx, "ns/mnt")
	if err != nil {
		return fmt.Errorf("open the users' mount namespace: %w", err)
	}
	cmd.Args = append([]string{"ssi", HookRole, cmd.Path}, cmd.Args[1:]...)
	cmd.Path, cmd.ExtraFiles = "/proc/self/exe", []*os.File{users}
	return nil
}

// RunHook implements HookRole, and returns only on failure. Descriptor 3 is the users' mount namespace. local gives
// the thread this node's own /proc, as all hooks have, so that pkill in a hook cannot affect other nodes.
func RunHook(args []string, local func() error) error {
	err := mounts.EnterInherited()
	if err == nil {
		err = local()
	}
	if err == nil {
		err = unix.Exec(args[0], args, os.Environ())
	}
	return fmt.Errorf("%s: %w", args[0], err)
}
