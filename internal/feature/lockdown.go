package feature

import (
	"os"
	"strings"

	"golang.org/x/sys/unix"
)

// lockdown reports the restrictions of kernel_lockdown(7), which Debian's kernel applies under Secure Boot.
func lockdown(Options) []Result {
	modes, err := os.ReadFile("/sys/kernel/security/lockdown")
	if err != nil { // ssi does not mount securityfs
		modes = readUnmounted("securityfs", "lockdown")
	}
	return lockdownOf(string(modes))
}

// lockdownOf interprets the content of that file, such as "none [integrity] confidentiality".
func lockdownOf(modes string) []Result {
	const refused = "unsigned modules (DKMS), kexec of unsigned kernels, /dev/mem and /dev/port"
	r := Result{Area: "kernel", Name: "lockdown"}
	switch {
	case strings.Contains(modes, "[integrity]"):
		r.Level, r.Text = OK, "integrity: ssi works in full; the kernel refuses "+refused
	case strings.Contains(modes, "[confidentiality]"):
		r.Level, r.Todo = Warn, "boot with lockdown=integrity"
		r.Text = "confidentiality: without tracepoints, ssi polls for listeners on the virtual address; " +
			"the kernel refuses " + refused
	default:
		return nil
	}
	return []Result{r}
}

// readUnmounted reads a small file in a mount that nobody else sees. It returns nil if it cannot, as without root.
func readUnmounted(kind, name string) []byte {
	context, err := unix.Fsopen(kind, unix.FSOPEN_CLOEXEC)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(context) }()
	if unix.FsconfigCreate(context) != nil {
		return nil
	}
	root, err := unix.Fsmount(context, unix.FSMOUNT_CLOEXEC, unix.MOUNT_ATTR_RDONLY)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(root) }()
	fd, err := unix.Openat(root, name, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil
	}
	defer func() { _ = unix.Close(fd) }()
	b := make([]byte, 256)
	n, _ := unix.Read(fd, b)
	return b[:max(n, 0)]
}
