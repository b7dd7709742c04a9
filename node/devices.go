package node

import (
	"context"
	"time"

	"ssi/cluster/iod"
	"ssi/devfs"
	"ssi/node/host"
	"ssi/vproc/procfs"
)

// newDevices makes /cluster/nodeN/dev.
func newDevices(h *iod.Host) (*devfs.Devices, error) {
	inView := func(f func() error) error { return procfs.InView(h.Keep, f) }
	load := func(module string) error { return (*host.Machine)(nil).Load(module) }
	return devfs.New(devfs.Config{Host: h, InView: inView,
		Load: func(module string) error {
			if load(module) == nil {
				return nil
			}
			return inView(func() error { return load(module) }) // a shared root has more than one in memory
		},
		Wait: func() time.Duration {
			cfg, _ := host.LoadConfig() // the daemon says what is wrong
			return cfg.Devices.WaitTime()
		}})
}

// keepsContext goes by ssi.toml as it is now.
func keepsContext() bool {
	cfg, _ := host.LoadConfig() // else it is the default
	return cfg.Devices.KeepsContext()
}

// flushDevices is no reason to stay in the cluster if it fails.
func (a *assembly) flushDevices(ctx context.Context) error {
	if err := devfs.Flush(ctx); err != nil {
		a.log.Warn("the latest writes may be lost", "op", "devfs", "err", err)
	}
	return nil
}
