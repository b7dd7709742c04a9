package mounts

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"

	"golang.org/x/sys/unix"

	"ssi/internal/fstab"
	"ssi/internal/keeper"
	"ssi/internal/sys"
)

// roleInput is the standard input of FstabRole: a line to mount, or else an unmount.
type roleInput struct {
	fstab.Mount
	Unmount *unmountCall
}

// unmountCall is a call of umount2(2) on behalf of a thread.
type unmountCall struct {
	TID   int
	Path  []byte // not always UTF-8
	Flags int
	Tree  string // if not empty, the call is uncoverTree for the mount with this ID
}

// run makes the call with the mounts, root and working directory of the thread.
//
// On a machine, a subprocess makes the call. If the node daemon were killed while it waits for a guard, it could
// never exit, because the guard waits for the next node daemon. uncoverTree always runs in a subprocess, which
// finishes even if the daemon ends.
func (c unmountCall) run(ctx context.Context) error {
	attr := syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if c.Tree != "" {
		ctx, attr = context.WithoutCancel(ctx), syscall.SysProcAttr{}
	}
	return sys.OnThread(func() error { // a new thread has the daemon's mounts, and outlives the subprocess
		if services, _ := Rooted(); c.Tree == "" && (!services || !keeper.OnMachine()) {
			return c.execute(ctx)
		}
		input, err := json.Marshal(roleInput{Unmount: &c})
		if err != nil {
			return err
		}
		cmd := exec.CommandContext(ctx, "/proc/self/exe", FstabRole)
		cmd.Args[0], cmd.Stdin = "ssi", bytes.NewReader(input)
		cmd.SysProcAttr = &attr
		var result unix.Errno
		output, err := cmd.Output()
		if err == nil {
			err = json.Unmarshal(output, &result)
		}
		if err != nil {
			return fmt.Errorf("unmount %s: %w", c.Path, err)
		}
		if result != 0 {
			return result
		}
		return nil
	})
}

func (c unmountCall) execute(ctx context.Context) error {
	if c.Tree == "" {
		return asThread(c.TID, func() error { return unix.Unmount(string(c.Path), c.Flags) })
	}
	users, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", c.TID))
	if err != nil {
		return err
	}
	defer func() { _ = users.Close() }()
	return uncoverTree(ctx, namespaceOf(users), string(c.Path), c.Tree)
}

// answer executes the call in the subprocess, and prints its error number.
func (c unmountCall) answer() error {
	var result unix.Errno
	if err := c.execute(context.Background()); err != nil && !errors.As(err, &result) {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
