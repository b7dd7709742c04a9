package cfs

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/retry"
)

const (
	// HookRole is the role that becomes a program of nodeup.d or nodedown.d, in the root by CFS. The node daemon
	// cannot start that itself: all its threads would wait with the one that does, if the server does not answer.
	HookRole = "hook"
	hookPoll = 50 * time.Millisecond
)

// HookInRoot has a command that is not started yet run where the users of this node live, by HookRole: beneath CFS
// the other nodes would miss or overwrite what it writes. It waits until they do. The caller closes cmd.ExtraFiles.
func (r *Root) HookInRoot(ctx context.Context, cmd *exec.Cmd) error {
	for Coming() {
		if err := retry.Pause(ctx, hookPoll); err != nil {
			return fmt.Errorf("the root is not served by CFS yet: %w", err)
		}
	}
	users, err := r.openOfUsers(ctx, "ns/mnt")
	if err != nil {
		return fmt.Errorf("find the root by CFS: %w", err)
	}
	cmd.Args = append([]string{"ssi", HookRole, cmd.Path}, cmd.Args[1:]...)
	cmd.Path, cmd.ExtraFiles = "/proc/self/exe", []*os.File{users}
	return nil
}

// RunHook is HookRole; it returns only if it fails. Descriptor 3 is the mount namespace of users. local gives the
// thread the /proc of this node, which hooks have everywhere: a pkill of theirs must not see other nodes.
func RunHook(args []string, local func() error) error {
	err := enterUsers()
	if err == nil {
		err = local()
	}
	if err == nil {
		err = unix.Exec(args[0], args, os.Environ())
	}
	return fmt.Errorf("%s: %w", args[0], err)
}
