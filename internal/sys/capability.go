package sys

import (
	"errors"
	"runtime"

	"golang.org/x/sys/unix"
)

// Without calls f on a thread that lacks one of the first 32 capabilities(7) meanwhile.
func Without(capability int, f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	head := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var caps [2]unix.CapUserData
	if err := unix.Capget(&head, &caps[0]); err != nil {
		return err
	}
	less := caps
	less[0].Effective &^= 1 << capability
	if err := unix.Capset(&head, &less[0]); err != nil {
		return err
	}
	return errors.Join(f(), unix.Capset(&head, &caps[0]))
}
