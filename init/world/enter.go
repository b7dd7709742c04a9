package world

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
)

const (
	// privateSocket is where systemd takes orders, as soon as it can.
	privateSocket = "/run/systemd/private"
	readyTime     = 10 * time.Second
	readyPoll     = 50 * time.Millisecond
)

// ErrNone is the error of Execute where no services of the distribution run.
var ErrNone = errors.New("the distribution's services are not running on this node; " +
	"set `services = true` in [machine] of ssi.toml")

// Execute runs a program among the services: it sees the processes of this node only. If systemd is just
// starting, it is waited for. The error is that of exec.Cmd.Run.
func Execute(argv []string) error {
	if !exists(runsFile) {
		return ErrNone
	}
	_, none := systemdIn("")
	for deadline := time.Now().Add(readyTime); none == nil && time.Now().Before(deadline); time.Sleep(readyPoll) {
		if _, err := os.Stat(privateSocket); err == nil {
			break
		}
	}
	return sys.OnThread(func() error {
		if err := enterMounts(1); err != nil {
			return fmt.Errorf("enter the namespace of the services: %w", err)
		}
		cmd := exec.Command(argv[0], argv[1:]...)
		cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
		return cmd.Run()
	})
}

// enterMounts puts the calling thread, which must be locked, into the mount namespace of a process.
func enterMounts(pid int) error {
	ns, err := os.Open(fmt.Sprintf("/proc/%d/ns/mnt", pid))
	if err != nil {
		return err
	}
	return errors.Join(unix.Unshare(unix.CLONE_FS), unix.Setns(int(ns.Fd()), unix.CLONE_NEWNS), ns.Close())
}

// sameMounts reports whether the processes of two directories of /proc have one mount namespace and root.
func sameMounts(a, b string) bool {
	for _, name := range []string{"/ns/mnt", "/root"} {
		one, err1 := os.Stat(a + name)
		other, err2 := os.Stat(b + name)
		if err1 != nil || err2 != nil || !os.SameFile(one, other) {
			return false
		}
	}
	return true
}

// Unconfined reports whether this process is one of the services, and sees the files that systemd sees. Who was given
// other ones, as by ProtectSystem= or a chroot, is to keep them.
func Unconfined() bool { return exists(runsFile) && sameMounts("/proc/self", "/proc/1") }
