package sys

import (
	"golang.org/x/sys/unix"
)

// Apart is As in a new network namespace, which lives as long as a socket that f makes.
func Apart(c Credentials, f func() error) error {
	return OnThread(func() error {
		err := unix.Unshare(unix.CLONE_NEWNET)
		if err == nil && c.UID != 0 {
			err = become(c)
		}
		if err != nil {
			return err
		}
		return f()
	})
}
