package cfsd

import (
	"errors"
	"hash/crc32"
	"os"
	"slices"

	"golang.org/x/sys/unix"

	"ssi/cfs/client"
	"ssi/internal/fuse"
	"ssi/internal/keeper"
)

// The minor device numbers of CFS. They lie above those that a machine normally uses at the time of the mount. All
// versions must agree on them.
const rootMinor, firstDiskMinor, diskMinors = 512, 1024, 4096

// Minor returns the minor number of the file system's st_dev on every machine. It normally follows from the name,
// because the first node mounts its disks before it can ask the cluster.
func (m Mount) Minor() uint32 {
	if m.Dir == "/" {
		return rootMinor
	}
	if m.Number >= firstDiskMinor && m.Number < firstDiskMinor+diskMinors {
		return m.Number
	}
	return firstDiskMinor + crc32.ChecksumIEEE([]byte(m.Name()))%diskMinors
}

// FreeNumber returns a Number with which m differs from all known file systems. If m is known, it keeps its Number.
func (m Mount) FreeNumber(known []Mount) uint32 {
	if same, ok := (Plan{Mounts: known}).Mount(m.Name()); ok {
		return same.Number
	}
	for range known {
		if slices.ContainsFunc(known, func(o Mount) bool { return o.Minor() == m.Minor() }) {
			m.Number = firstDiskMinor + (m.Minor()-firstDiskMinor+1)%diskMinors
		}
	}
	return m.Number
}

// openClient opens the client of m. If the node has its own kernel, the client gets the cluster-wide device number and
// makes sync(2) wait.
func openClient(m Mount, config client.Config) (*client.Client, error) {
	if !keeper.OnMachine() {
		return client.Open(config)
	}
	config.HookSync, config.Minor = true, m.Minor()
	if err := errors.Join(raiseFileLimit(), os.WriteFile(keeper.SyncHookMark, []byte("on\n"), 0o644)); err != nil {
		return nil, err
	}
	// Preparing the mark first ensures that neither a full /run nor a crash leaves a wrong number unmarked.
	prepared := keeper.RunDir + "/cfs-unchecked-" + m.Name()
	_, err := os.Stat(prepared)
	interrupted := err == nil
	err = errors.Join(os.MkdirAll(keeper.WrongDeviceDir, 0o755), os.WriteFile(prepared, []byte(m.Dir), 0o644))
	if err != nil {
		return nil, err
	}
	c, err := client.Open(config)
	if err != nil {
		return nil, err
	}
	if got, err := fuse.Minor(c.Mount()); err != nil || got != config.Minor {
		config.Log.Warn("st_dev differs between nodes, which migrated programs notice; restart this machine",
			"op", "cfs", "minor", got, "want", config.Minor, "err", err)
		// A mount of the previous release allowed migration, and must go on doing so after an upgrade.
		if !c.Adopted() || interrupted {
			return c, os.Rename(prepared, keeper.WrongDeviceDir+m.Name())
		}
	}
	return c, os.Remove(prepared)
}

// raiseFileLimit makes room for the descriptors of fuse.MakeNumbered.
func raiseFileLimit() error {
	const need = 4 * (firstDiskMinor + diskMinors)
	var limit unix.Rlimit
	err := unix.Getrlimit(unix.RLIMIT_NOFILE, &limit)
	if err == nil && limit.Cur < need {
		err = unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: need, Max: max(need, limit.Max)})
	}
	return os.NewSyscallError("raise the limit of open files", err)
}
