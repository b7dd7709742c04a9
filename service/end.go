package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/whole"
)

const (
	// flagDir has a file for each service that may run on this node: conditions of its units. In it is the address
	// that the service has got.
	flagDir = "/run/ssi/services"
	// foundFile is what the generator found.
	foundFile = flagDir + "/.found"
	// leaseFile says until when they may: nanoseconds of CLOCK_BOOTTIME.
	leaseFile = flagDir + "/.lease"

	cgroups = "/sys/fs/cgroup"
	endTime = 200 * time.Millisecond // for killed processes to be gone
	endPoll = 5 * time.Millisecond
)

func flag(name string) string { return filepath.Join(flagDir, name) }

func isFlagged(name string) bool { return unix.Access(flag(name), unix.F_OK) == nil }

// flagged is the services that may run on this node.
func flagged() (names []string) {
	entries, _ := os.ReadDir(flagDir) // none: no services run here
	for _, e := range entries {
		if !strings.HasPrefix(e.Name(), ".") {
			names = append(names, e.Name())
		}
	}
	return names
}

// once is those of services that may not run everywhere.
func (f found) once(names []string) []string {
	return slices.DeleteFunc(names, func(name string) bool { return f.Units[name].Place == PlaceEvery })
}

// end ends services at once, without their consent, and keeps systemd from starting them again.
func end(names []string, f found) error {
	if len(names) == 0 {
		return nil
	}
	var failed []error
	for _, name := range names {
		address := cmp.Or(addressOf(name), f.Units[name].Address) // an older version did not note it
		if err := os.Remove(flag(name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			failed = append(failed, err)
		}
		failed = append(failed, dropAddress(address))
	}
	var killed []string
	eachCgroup(func(dir, unit string) {
		if !slices.ContainsFunc(names, func(name string) bool { return f.has(name, unit) }) {
			return
		}
		if err := os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0); err != nil &&
			!errors.Is(err, fs.ErrNotExist) && !errors.Is(err, unix.ENODEV) {
			failed = append(failed, err)
		}
		killed = append(killed, dir)
	})
	for deadline := time.Now().Add(endTime); ; time.Sleep(endPoll) {
		killed = slices.DeleteFunc(killed, func(path string) bool {
			b, err := os.ReadFile(filepath.Join(path, "cgroup.events"))
			return err != nil || strings.Contains(string(b), "populated 0")
		})
		if len(killed) == 0 {
			return errors.Join(failed...)
		}
		if time.Now().After(deadline) { // they wait in the kernel for a disk or a server, and do nothing after that
			return errors.Join(append(failed, fmt.Errorf("%s still has processes", killed[0]))...)
		}
	}
}

// units is those of a service.
func (f found) units(name string) (units []string) {
	if name == api.ServiceOthers {
		return f.Others
	}
	for _, kind := range kinds() {
		units = append(units, name+kind)
	}
	return units
}

// extend lets the services of this node run until a time.
func extend(until time.Duration) error {
	return whole.Write(leaseFile, 0o600, strconv.AppendInt(nil, int64(until), 10))
}

// Guard ends the services that the cluster has placed here when the node daemon does not say in time that they may go
// on: another node may start them then. It returns when ctx ends.
func Guard(ctx context.Context, log func(err error)) {
	for pause := guardPause; ; {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
		f, _ := loadFound() // without it, services that have a place of their own end
		names := f.once(flagged())
		b, err := whole.Read(leaseFile, 32)
		until, perr := strconv.ParseInt(string(b), 10, 64)
		var now unix.Timespec
		if terr := unix.ClockGettime(unix.CLOCK_BOOTTIME, &now); len(names) == 0 ||
			errors.Join(err, perr, terr) != nil {
			pause = guardPause
			continue
		}
		if pause = time.Duration(until - now.Nano()); pause > 0 {
			continue
		}
		pause = guardPause
		err = end(names, f)
		log(errors.Join(errors.New("the node daemon is not responding: "+
			"stopped services that another node may take over"),
			err))
	}
}

// guardPause is how often Guard looks whether there is something to guard; no lease is shorter.
const guardPause = time.Second
