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
}

// unmountAs calls umount2(2) with the mounts, root and working directory of the thread tid.
//
// On a machine, a subprocess makes the call. If the node daemon were killed while it waits for a guard, it could
// never exit, because the guard waits for the next node daemon.
func unmountAs(ctx context.Context, tid int, path string, flags int) error {
	call := unmountCall{TID: tid, Path: []byte(path), Flags: flags}
	return sys.OnThread(func() error { // a new thread has the daemon's mounts, and outlives the subprocess
		if services, _ := Rooted(); !services || !keeper.OnMachine() {
			return call.execute()
		}
		input, err := json.Marshal(roleInput{Unmount: &call})
		if err != nil {
			return err
		}
		cmd := exec.CommandContext(ctx, "/proc/self/exe", FstabRole)
		cmd.Args[0], cmd.Stdin = "ssi", bytes.NewReader(input)
		cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: unix.SIGKILL}
		var result unix.Errno
		output, err := cmd.Output()
		if err == nil {
			err = json.Unmarshal(output, &result)
		}
		if err != nil {
			return fmt.Errorf("unmount %s: %w", path, err)
		}
		if result != 0 {
			return result
		}
		return nil
	})
}

func (c unmountCall) execute() error {
	return asThread(c.TID, func() error { return unix.Unmount(string(c.Path), c.Flags) })
}

// answer executes the call in the subprocess, and prints its error number.
func (c unmountCall) answer() error {
	var result unix.Errno
	if err := c.execute(); err != nil && !errors.As(err, &result) {
		return err
	}
	return json.NewEncoder(os.Stdout).Encode(result)
}
