package world

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"time"

	"golang.org/x/sys/unix"

	"ssi/init/boot"
	"ssi/service"
)

const (
	// lastingGenerators are run at the next start of the machine, too: services that have a place must not start
	// before ssi.
	lastingGenerators = "/etc/systemd/system-generators"
	// handTime is how long they may take to stop; ssi.service has 30 s for all of its end.
	handTime  = 15 * time.Second
	orderTime = time.Minute // for systemd to read its units
)

// Adopt is the role world on a machine whose init is systemd: that is the world. It returns when the role is told to
// end, with its exit status. hangUp ends the logins that were let into the process space, which ends then.
func Adopt(c Config, hangUp func() error) int {
	if _, err := os.Stat(units); err != nil { // as sd_booted(3) asks
		Fail(c.Log,
			errors.New("the init of this machine is neither ssi nor systemd: "+
				"set `services = false` in [machine] of ssi.toml"))
		return boot.StatusNoLogin
	}
	ctx, cancel := signal.NotifyContext(context.Background(), unix.SIGTERM)
	defer cancel()
	if err := adopt(ctx, c.Exe); err != nil {
		Fail(c.Log, err)
		return 1
	}
	c.takeOrders(ctx.Done())
	hand, cancel := context.WithTimeout(context.Background(), handTime)
	defer cancel()
	err := errors.Join(service.StopPlaced(hand), os.Remove(runsFile), hangUp())
	if info, none := os.Lstat(privateSocket); none == nil && info.Mode().Type() == fs.ModeSymlink {
		err = errors.Join(err, os.Rename(service.SystemdSocket, privateSocket)) // systemctl needs no ssi any more
	}
	if err != nil {
		c.Log.Warn("cannot hand over the services", "op", "world", "err", err)
	}
	return 0
}

// adopt has systemd ask the cluster. The relay guards the services, for it outlives ssi.service.
func adopt(ctx context.Context, exe string) error {
	if err := errors.Join(writeGenerator(lastingGenerators, exe, RootAdopted), offerOrders(exe, ArgGuard),
		write(runsFile, "", 0o644)); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, orderTime)
	defer cancel()
	for _, order := range [][]string{{"daemon-reload"}, {"start", ordersUnit + ".socket"},
		{"start", ordersUnit + ".service"}} {
		if out, err := exec.CommandContext(ctx, "systemctl", order...).CombinedOutput(); err != nil {
			return fmt.Errorf("systemctl %s: %w: %.200q", order[0], err, out)
		}
	}
	return nil
}
