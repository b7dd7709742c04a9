package world

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"

	"ssi/internal/api"
	"ssi/internal/whole"
)

const (
	// oldestSystemd is that of Debian 11, the first one with nothing but cgroup2.
	oldestSystemd = 247
	// wrongFile says why no services run.
	wrongFile = "/run/ssi/world-wrong"
	maxWrong  = 4096 // bytes
)

// ErrNoSystemd is the error of Inside in a root without one that can be used.
var ErrNoSystemd = errors.New("the root has no systemd")

// systemdIn finds the program of systemd in a root.
func systemdIn(root string) (path string, err error) {
	const without = "or set `services = false` in [machine] of ssi.toml"
	for _, path := range []string{"/usr/lib/systemd/systemd", "/lib/systemd/systemd"} {
		if _, err := os.Stat(root + path); errors.Is(err, fs.ErrNotExist) {
			continue
		} else if err != nil {
			return "", err
		}
		if v := versionIn(root + filepath.Dir(path)); v != 0 && v < oldestSystemd {
			return "", fmt.Errorf("%w %d or later (found %d): upgrade the distribution, %s",
				ErrNoSystemd, oldestSystemd,
				v, without)
		}
		return path, nil
	}
	return "", fmt.Errorf("%w: install systemd-sysv, %s", ErrNoSystemd, without)
}

// versionIn is that of the systemd in a directory, by the name of its library; 0 for those from 252 on, which have
// that elsewhere.
func versionIn(dir string) (version int) {
	names, _ := filepath.Glob(dir + "/libsystemd-shared-*.so") // the pattern is valid
	for _, name := range names {
		var v int
		if _, err := fmt.Sscanf(filepath.Base(name), "libsystemd-shared-%d", &v); err == nil {
			version = max(version, v)
		}
	}
	return version
}

// Fail says why no services run: on the console, and by Status until a systemd takes orders.
func Fail(log *slog.Logger, why error) {
	const what = "the services of the distribution do not run"
	log.Error(what, "op", "world", "err", why)
	_ = whole.Write(wrongFile, 0o644, fmt.Appendf(nil, "%s: %v", what, why)) // the log has it
}

// Status is what others see of the world of this node; wanted tells whether services are to run here.
func Status(wanted bool) api.PartInfo {
	if wanted && os.Getppid() == 1 {
		return api.PartInfo{Wrong: "no services run: this machine has started without them", Todo: "reboot it"}
	}
	why, _ := whole.Read(wrongFile, maxWrong) // none: nothing is wrong
	return api.PartInfo{Wrong: string(why)}
}
