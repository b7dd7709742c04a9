package boot

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"ssi/internal/keeper"
)

// EndMachine has process 1, this or another init, end the machine in order, by the
// signals of systemd(1) that it obeys; it returns before that has happened. With force the
// kernel ends it at once, and only what was written is written.
func EndMachine(e keeper.Ending, force bool) error {
	var err error
	if force {
		unix.Sync()
		err = e.Do()
	} else if _, inside := keeper.World(); inside { // it ends the machine also if systemd hangs
		err = unix.Kill(keeper.WorldPID, e.Signal())
	} else {
		err = unix.Kill(1, e.Signal())
	}
	if errors.Is(err, unix.EPERM) {
		return fmt.Errorf("%s: only root may do that: %w", e, err)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", e, err)
	}
	return nil
}
