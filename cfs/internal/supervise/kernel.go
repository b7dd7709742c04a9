package supervise

import (
	"fmt"

	"golang.org/x/sys/unix"
)

// KernelRelease returns the release of the running kernel.
func KernelRelease() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // never fails
	return unix.ByteSliceToString(u.Release[:])
}

// olderThan reports whether a kernel release is known to precede major.minor.
func olderThan(release string, major, minor int) bool {
	var x, y int
	_, err := fmt.Sscanf(release, "%d.%d", &x, &y)
	return err == nil && (x < major || x == major && y < minor)
}

// CheckKernel returns an error if a kernel release is too old for the CFS client.
func CheckKernel(release string) error {
	if olderThan(release, 6, 9) {
		return fmt.Errorf(`CFS needs Linux 6.9 or later, and this is %s: install a newer kernel, or use root = "nfs"`,
			release)
	}
	return nil
}
