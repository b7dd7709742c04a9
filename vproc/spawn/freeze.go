package spawn

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// Freeze stops all guests without a signal, including those of an earlier daemon. They can still be killed.
//
// The spawn daemon stays in the cgroup of its last request. If it is among the guests, Freeze kills it, so that its
// successor can serve local users. Moving it out instead could let a new guest escape.
func (g *Guests) Freeze() error {
	return g.eachCgroup(func(dir string) error {
		if err := os.WriteFile(filepath.Join(dir, "cgroup.freeze"), []byte("1"), 0); err != nil {
			return err
		}
		pids, err := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
		for word := range strings.FieldsSeq(string(pids)) {
			if pid, _ := strconv.Atoi(word); pid > 0 && keeper.RoleOf(pid) == "spawn" {
				_ = unix.Kill(pid, unix.SIGKILL) // fails only if it has exited
			}
		}
		return err
	})
}

// Thaw undoes Freeze.
func (g *Guests) Thaw() error {
	return g.eachCgroup(func(dir string) error {
		return os.WriteFile(filepath.Join(dir, "cgroup.freeze"), []byte("0"), 0)
	})
}

// eachCgroup calls f with the directory of each cgroup of guests.
func (g *Guests) eachCgroup(f func(dir string) error) error {
	if g.base == "" {
		return errors.New("there is no cgroup for remote commands")
	}
	list, err := os.ReadDir(g.base)
	for _, e := range list {
		if !strings.HasPrefix(e.Name(), guestsName) {
			continue
		}
		failed := f(filepath.Join(g.base, e.Name()))
		if !errors.Is(failed, unix.ENOENT) && !errors.Is(failed, unix.ENODEV) { // rexecd removes empty cgroups
			err = errors.Join(err, failed)
		}
	}
	return err
}
