package node

import (
	"errors"
	"fmt"
	"runtime"
	"strings"

	"ssi/cfs"
	"ssi/node/host"
)

// LoadModules is the role modprobe: it loads what the kernel asks for, with the arguments of modprobe(8): from the
// root in memory, or that in which people live.
func LoadModules(args []string) error {
	var errs []error
	entered := false
	for _, name := range args {
		if strings.HasPrefix(name, "-") {
			continue
		}
		err := (*host.Machine)(nil).Load(name)
		if err != nil && !entered {
			runtime.LockOSThread() // for good: the thread is elsewhere then
			if err := cfs.EnterUsers(); err != nil {
				return err
			}
			entered = true
			err = (*host.Machine)(nil).Load(name)
		}
		if err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", name, err))
		}
	}
	return errors.Join(errs...)
}
