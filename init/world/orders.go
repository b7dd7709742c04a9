package world

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
	"ssi/service"
)

// At privateSocket systemctl(1) finds a unit that passes on what it says to where a service runs (service.Relay).
const (
	ordersUnit = "ssi-orders"
	ordersPoll = time.Second // systemd's socket is made anew by systemctl daemon-reexec
	ordersSoon = 50 * time.Millisecond
	// RelayRole is the name under which this program is that unit.
	RelayRole = "relay"
	// ArgGuard has it run service.Guard, too.
	ArgGuard = "guard"
)

// offerOrders writes the unit; args are those of the role.
func offerOrders(exe, args string) error {
	const unit = "[Unit]\nDescription=Orders for services on all nodes\nDefaultDependencies=no\nIgnoreOnIsolate=yes\n"
	const listen = "[Socket]\nListenStream=" + service.RelaySocket + "\nListenStream=" + service.HereSocket +
		"\nSocketMode=0600\n"
	return errors.Join(
		write(filepath.Join(units, ordersUnit+".socket"), unit+listen, 0o644),
		write(filepath.Join(units, ordersUnit+".service"),
			unit+"[Service]\nRestart=always\nExecStart="+exe+" "+RelayRole+" "+args+"\n", 0o644),
		write(filepath.Join(units, "sysinit.target.d/ssi.conf"), "[Unit]\nWants="+ordersUnit+".socket\n", 0o644))
}

// reexecFile asks for what Reexec says: no signal leaves a PID namespace.
const reexecFile = keeper.RunDir + "/world-reexec"

// Reexec has process 1 of the machine execute the installed program within ordersPoll, if the caller is in a world.
func Reexec() error {
	if os.Getenv(keeper.WorldEnv) == "" {
		return nil
	}
	return os.WriteFile(reexecFile, nil, 0o644)
}

// takeOrders has systemctl(1) find the unit's socket, and serves Reexec, until the services have ended.
func (c Config) takeOrders(ended <-chan struct{}) {
	told := false
	for {
		pause := ordersSoon
		if info, err := os.Lstat(privateSocket); err == nil && info.Mode().Type() == fs.ModeSymlink {
			pause = ordersPoll
			_ = os.Remove(wrongFile) // if there is one
		}
		select {
		case <-ended:
			return
		case <-time.After(pause):
		}
		if os.Remove(reexecFile) == nil && os.Getppid() == 1 {
			_ = unix.Kill(1, keeper.SigReexec) // it is there
		}
		if err := swapSocket(privateSocket, service.SystemdSocket, service.RelaySocket); err != nil && !told {
			told = true
			c.Log.Warn("systemctl acts on this node only", "op", "world", "err", err)
		}
	}
}

// swapSocket gives a socket another name, and lets its own lead to a third one, if that is there and it does not yet.
func swapSocket(at, other, to string) error {
	info, err := os.Lstat(at)
	if _, terr := os.Lstat(to); err != nil || terr != nil || info.Mode().Type() != fs.ModeSocket {
		return nil //nolint:nilerr // not yet
	}
	link := other + ".link"
	for _, old := range []string{other, link} {
		if err := os.Remove(old); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	if err := errors.Join(os.Link(at, other), os.Symlink(to, link)); err != nil {
		return fmt.Errorf("%s: %w", at, err)
	}
	return os.Rename(link, at)
}
