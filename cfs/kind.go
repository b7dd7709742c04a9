package cfs

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"ssi/internal/config"
	"ssi/internal/keeper"
	"ssi/internal/whole"
)

// kindMark has the root of ssi.toml with which this machine was started.
const kindMark = keeper.RunDir + "/root-kind"

// KindNow is the root that this node has, where ssi.toml wants one; why says why that is another one. To and from CFS
// it changes only with a start of the machine: programs that run keep the root that they have, and must not write to
// a disk beneath its server.
func KindNow(wanted string) (kind string, why error) {
	kind = wanted
	if wanted == config.RootCFS {
		if why = checkKernel(release()); why == nil && os.Getppid() != 1 && os.Getenv(keeper.WorldEnv) == "" {
			why = errors.New("CFS needs ssi as the init of this machine: start it by the boot entry ssi")
		}
		if why != nil {
			kind = config.RootLocal
		}
	}
	first, err := os.ReadFile(kindMark)
	if err != nil {
		_ = whole.Write(kindMark, 0o644, []byte(kind)) // then nothing works that is in this directory
		return kind, why
	}
	if was := string(first); (was == config.RootCFS) != (kind == config.RootCFS) {
		return was, fmt.Errorf("root = %q in ssi.toml counts from the next start of this machine on", wanted)
	}
	return kind, why
}

// Serves reports whether this machine is to serve its root by CFS.
func Serves() bool {
	kind, _ := os.ReadFile(kindMark) // none: its daemon has not run
	return string(kind) == config.RootCFS
}

// Coming reports whether it is, and its users do not live there yet.
func Coming() bool {
	_, rooted := Rooted()
	return Serves() && !rooted
}

// release is that of the kernel.
func release() string {
	var u unix.Utsname
	_ = unix.Uname(&u) // never fails
	return unix.ByteSliceToString(u.Release[:])
}

// checkKernel says why a kernel cannot be a client.
func checkKernel(release string) error {
	var major, minor int
	if _, err := fmt.Sscanf(release, "%d.%d", &major, &minor); err == nil && (major < 6 || major == 6 && minor < 9) {
		return fmt.Errorf(`CFS needs Linux 6.9 or later, and this is %s: install a newer kernel, or use root = "nfs"`,
			release)
	}
	return nil
}
